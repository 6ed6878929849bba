#!/bin/sh
# Stands in for a coding agent: reads a task from stdin, commits in the lane's worktree and prints the commit ID.
set -eu
cd "${SHAMPOO_LANE_WORKTREE:?}"

# An earlier attempt may have been killed at any point, so start over.
git checkout --quiet --force -B "$SHAMPOO_LANE_BRANCH" "$SHAMPOO_LANE_BASE_REF"
git clean --quiet --force -d

echo "working on $SHAMPOO_LANE_BRANCH, attempt $SHAMPOO_JOB_ATTEMPT" >&2
cat > "$SHAMPOO_JOB_KIND.txt"
sleep 4 # Call your model here.

git add --all
git commit --quiet --message "Write $SHAMPOO_JOB_KIND (attempt $SHAMPOO_JOB_ATTEMPT)"
git rev-parse HEAD
