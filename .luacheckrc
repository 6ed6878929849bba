-- Scripts get their keys and arguments as parameters, so KEYS and ARGV are not allowed.
std = "lua51"
read_globals = { "redis", "cjson" }
max_line_length = 120
