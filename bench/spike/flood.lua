-- The wrk script that floods a node with one kind of request. backlog.ts passes its settings as environment variables.
-- It prints a line when it first gets the status that this kind of request should get.
local kind, id_prefix, backlog = os.getenv("FLOOD"), os.getenv("ID_PREFIX"), tonumber(os.getenv("BACKLOG"))
local login = "Authorization: Bearer tenant-crowd\r\n"
local sent = 0

local function get(path, headers)
  return "GET " .. path .. " HTTP/1.1\r\nHost: localhost\r\n" .. headers .. "\r\n"
end

local function order(headers, body)
  return "POST /commands/order.tables HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n" .. headers
    .. "Idempotency-Key: flood-" .. sent .. "\r\nContent-Length: " .. #body .. "\r\n\r\n" .. body
end

local floods = {
  livez = function() return get("/livez", "") end,
  outcomes = function() return get("/outcomes/order.tables/" .. id_prefix .. math.random(backlog), login) end,
  query = function() return get("/queries/stock.left?sku=s" .. math.random(10000), login) end,
  invalid = function() return order(login, '{"sku":"s1","buyer":"b1","quantity":0}') end,
  logins = function() return order("Authorization: Bearer guess-" .. sent .. "\r\n", '{"sku":"s1","buyer":"b1","quantity":1}') end,
}

function request()
  sent = sent + 1
  return floods[kind]()
end

local expected_status = ({ livez = 200, outcomes = 202, query = 200, invalid = 400, logins = 401 })[kind]
local is_reported = false

function response(status)
  if is_reported or status ~= expected_status then return end
  is_reported = true
  print("flooding")
  io.stdout:flush()
end
