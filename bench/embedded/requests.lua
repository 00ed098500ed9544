-- Sends POST requests to ROUTE, each with a new Idempotency-Key, or GET requests if ROUTE is a query. SEED makes the keys unique across rounds.
local n, seed, route = 0, os.getenv("SEED"), os.getenv("ROUTE")
local headers = { ["Content-Type"] = "application/json" }
local accounts, sums, total = 100000, {}, 0
local transfers = route == "/commands/money.transfer"
if transfers then
  for i = 1, accounts do
    total = total + 1 / i ^ 1.5
    sums[i] = total
  end
end

-- Picks a random account from a Zipf distribution with exponent 1.5.
local function account()
  local wanted, low, high = math.random() * total, 1, accounts
  while low < high do
    local middle = math.floor((low + high) / 2)
    if sums[middle] < wanted then low = middle + 1 else high = middle end
  end
  return low - 1
end

request = function()
  if route:find("/queries/", 1, true) then return wrk.format("GET", route) end
  n = n + 1
  headers["Idempotency-Key"] = seed .. "-" .. n
  if transfers then
    return wrk.format("POST", route, headers, string.format('{"from":%d,"to":%d,"amount":1}', account(), account()))
  end
  return wrk.format("POST", route, headers, string.format('{"sku":"hot","buyer":"b%d","quantity":1}', n % 10000))
end
