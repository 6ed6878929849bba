# Copy to secrets.yaml, change every value, and keep it out of version control. The password appears twice: in the
# server configuration and, percent-encoded, in the URL.
apiVersion: v1
kind: Secret
metadata:
  name: redis
type: Opaque
stringData:
  secret.conf: |
    requirepass CHANGE-ME
---
apiVersion: v1
kind: Secret
metadata:
  name: shampoo
type: Opaque
stringData:
  url: redis://:CHANGE-ME@redis:6379/0
  pump-secrets.json: |
    {"*": "whsec_CHANGE-ME"}
