-- The script of wrk. wrk.ts passes its settings as environment variables.
--
-- A run warms up, measures, and then waits for the responses to all requests that it has sent,
-- so that the database must contain exactly the acknowledged commands. It then prints one line
-- with its counts. After wrk is interrupted, it prints a second line with the median wait.
local ffi = require("ffi")
ffi.cdef([[
  typedef struct { long seconds; long nanoseconds; } timespec;
  int clock_gettime(int clock, timespec *time);
]])

local function setting(name) return tonumber(os.getenv(name)) end
local run_id, workload, route = os.getenv("RUN_ID"), os.getenv("WORKLOAD"), "/commands/" .. os.getenv("COMMAND")
local connections, warm_up_seconds, seconds = setting("CONNECTIONS"), setting("WARM_UP_SECONDS"), setting("MEASURED_SECONDS")
-- Runs that share a server get one start of the measured period, on the monotonic clock.
local measure_from = setting("MEASURE_FROM")
local products, buyers = setting("PRODUCTS"), setting("BUYERS")
local districts, customers, last_names, items = setting("DISTRICTS"), setting("CUSTOMERS"), setting("LAST_NAMES"), setting("ITEMS")
local product_list = {}
for product in (os.getenv("PRODUCT_LIST") or ""):gmatch("%d+") do product_list[#product_list + 1] = tonumber(product) end
local random, format = math.random, string.format
math.randomseed(tonumber(run_id:sub(1, 8), 16))

local monotonic_clock, time = 1, ffi.new("timespec")
local function now()
  ffi.C.clock_gettime(monotonic_clock, time)
  return tonumber(time.seconds) + tonumber(time.nanoseconds) / 1e9
end

-- NURand of TPC-C, clause 2.1.6, with the constant C = 0.
local function non_uniform(mask, low, high)
  return bit.bor(random(0, mask), random(low, high)) % (high - low + 1) + low
end

-- An order has 5 to 15 different items. In 1% of the orders, the last item does not exist.
local function new_order()
  local lines, chosen, count = {}, {}, random(5, 15)
  while #lines < count do
    local item = non_uniform(8191, 1, items)
    if not chosen[item] then
      chosen[item] = true
      if #lines == count - 1 and random(100) == 1 then item = items + 1 end
      lines[#lines + 1] = format('{"item":%d,"quantity":%d}', item, random(10))
    end
  end
  local customer = non_uniform(1023, 1, customers)
  return format('{"warehouse":1,"district":%d,"customer":%d,"lines":[%s]}', random(districts), customer, table.concat(lines, ","))
end

-- 60% of the payments name the customer by last name.
local function payment()
  local customer = random(100) <= 60 and format('"name-%d"', non_uniform(255, 0, last_names - 1)) or non_uniform(1023, 1, customers)
  return format('{"warehouse":1,"district":%d,"customer":%s,"cents":%d}', random(districts), customer, random(100, 500000))
end

local headers = { ["Content-Type"] = "application/json" }
local sent, committed, measured, measured_committed, idle_connections = 0, 0, 0, 0, 0

local function uuid(number) return format("00000000-0000-4000-8000-%012d", number) end

-- The maximum rises by a cent after every 512 bids. It starts from the clock, and so above the bids of earlier runs.
local first_cents = math.floor(now() * 100)
local function bid()
  local cents = first_cents + math.floor(sent / 512)
  headers["X-Forwarded-User"] = uuid(random(buyers))
  return format('{"lotId":"%s","maximum":"%d.%02d"}', uuid(random(products)), math.floor(cents / 100), cents % 100)
end

-- Each workload returns the path and the body of its next request.
local workloads = {
  shop = function()
    return route, format('{"sku":"s%d","buyer":"b%d","quantity":1}', random(products), random(buyers))
  end,
  -- Each product has its own buyers, so the orders for two products share no row.
  ["own-buyers"] = function()
    local product = product_list[random(#product_list)]
    return route, format('{"sku":"s%d","buyer":"b%d","quantity":1}', product, product + products * random(0, buyers / products - 1))
  end,
  -- The full TPC-C mix has 45 NewOrders for every 43 Payments.
  tpcc = function()
    if random(45 + 43) <= 45 then return route .. ".order", new_order() end
    return route .. ".payment", payment()
  end,
  auction = function() return route, bid() end,
}
local expected_rejection = workload == "auction" and '"too-low"' or '"item-unknown"'

local started_at, measured_from, measured_until

local function report(line)
  print(line)
  io.stdout:flush()
end

function request()
  if measured_until then
    idle_connections = idle_connections + 1
    if idle_connections == connections then
      local per_second, committed_percent = measured / (measured_until - measured_from), 100 * measured_committed / measured
      report(format('{"value":%f,"committedPercent":%f,"committed":%d}', per_second, committed_percent, committed))
    end
    -- wrk sends nothing, and the connection stays idle.
    return ""
  end
  sent = sent + 1
  headers["Idempotency-Key"] = run_id .. "-" .. sent
  local path, body = workloads[workload]()
  return wrk.format("POST", path, headers, body)
end

function response(status, _, body)
  local is_committed = status == 200 and body:find('"status":"committed"', 1, true)
  if is_committed then
    committed = committed + 1
  elseif status ~= 200 or not body:find(expected_rejection, 1, true) then
    io.stderr:write(format("Unexpected response with status %d: %s\n", status, body))
    os.exit(1)
  end
  if measured_until then return end
  -- The measured period begins and ends with a response, so that it covers whole batches.
  local at = now()
  started_at = started_at or at
  if measured_from then
    measured = measured + 1
    if is_committed then measured_committed = measured_committed + 1 end
    if at >= measured_from + seconds then measured_until = at end
  elseif at >= (measure_from or started_at + warm_up_seconds) then
    measured_from = at
  end
end

function done(summary, latency)
  local errors = summary.errors
  local socket_errors = errors.connect + errors.read + errors.write + errors.timeout
  report(format('{"p50Ms":%f,"socketErrors":%d}', latency:percentile(50) / 1000, socket_errors))
end
