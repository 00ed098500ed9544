-- Sends POST requests to ROUTE with LINES orders each. Every order has a new id. SEED makes the ids unique across rounds.
local n, seed, route, lines = 0, os.getenv("SEED"), os.getenv("ROUTE"), tonumber(os.getenv("LINES"))
local headers = { ["Content-Type"] = "application/x-ndjson" }

request = function()
  local body = {}
  for line = 1, lines do
    n = n + 1
    body[line] = string.format('{"id":"%s-%d","input":{"sku":"hot","buyer":"b%d","quantity":1}}\n', seed, n, n % 10000)
  end
  return wrk.format("POST", route, headers, table.concat(body))
end
