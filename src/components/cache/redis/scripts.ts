/**
 * The operations of the cache's shared store, as Lua scripts. Redis runs each script atomically. `cache/l2/record.ts`
 * describes the layout of the record that is stored for each cache key.
 *
 * Each script receives one Redis key, that of the record, and derives from it the key of the set of waiters. Both keys
 * have the same hash tag, so they are in the same slot of a cluster. A waiter is a client that waits for another client
 * to load the value, and subscribes to its own channel. Storing the loaded value notifies each waiter once.
 *
 * A lease gives one client the right to load a value. Leases expire according to the server's clock. If that clock
 * jumps, two clients may load a key concurrently. An outdated value still cannot be stored, because storing a loaded
 * value requires the token of the latest lease.
 */
import { recordFormat } from '../l2/record.ts'

/** The helpers of all scripts on a record. `write` saves the header, and keeps the record for at least `keep` more ms. */
const prelude = (channel: string): string => `
local K = KEYS[1]
local W = K .. ':w'
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)

local record, floor, version, fresh, below, lease, token, leaseFloor
local function read(whole)
  if whole then record = redis.call('GET', K) or '' else record = redis.call('GETRANGE', K, 0, 65) end
  if string.len(record) >= 66 and string.byte(record, 1) == 72 and string.byte(record, 2) == ${recordFormat} then
    floor, version, fresh, below, lease, token, leaseFloor = struct.unpack('>ddddd' .. 'c16' .. 'd', record, 3)
  else
    floor, version, fresh, below, lease, token, leaseFloor = 0, -1, 0, 0, 0, string.rep('-', 16), 0
    record = ''
  end
end

local function head()
  return 'H' .. string.char(${recordFormat}) .. struct.pack('>ddddd', floor, version, fresh, below, lease) .. token .. struct.pack('>d', leaseFloor)
end

local function write(keep)
  if record == '' then
    redis.call('SET', K, head(), 'PX', keep)
  else
    redis.call('SETRANGE', K, 0, head())
    local left = redis.call('PTTL', K)
    if left >= 0 and left < keep then redis.call('PEXPIRE', K, keep) end
  end
end

local function raise(to)
  floor = to
  if version >= 0 and version < floor and below == 0 then below = now end
end

local function wake()
  local waiters = redis.call('SMEMBERS', W)
  if #waiters == 0 then return end
  redis.call('DEL', W)
  for _, waiter in ipairs(waiters) do redis.call('PUBLISH', '${channel}' .. waiter, K) end
end

local function endLease()
  lease = 0
  token = string.rep('-', 16)
end
`

/**
 * ARGV: floor, minVersion, leaseMs, refresh, token, client, keepMs, floorKeepMs. Returns the state (0 hit, 1 leased, 2
 * wait), the server's time, the remaining milliseconds of the lease, and the key's stored record.
 */
const lease = `
local asked, least, leaseMs, keep = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[7])
read(true)
local raised = asked > floor
if raised then
  raise(asked)
  keep = math.max(keep, tonumber(ARGV[8]))
end
local hit = version >= floor and version >= least and version >= 0 and fresh > now
if hit and ARGV[4] ~= '1' then
  if raised then write(keep) end
  return { 0, now, 0, head() .. string.sub(record, 67) }
end
if lease > now and leaseFloor >= floor then
  if raised then write(keep) end
  redis.call('SADD', W, ARGV[6])
  redis.call('PEXPIRE', W, keep)
  return { 2, now, lease - now, head() .. string.sub(record, 67) }
end
lease, token, leaseFloor = now + leaseMs, ARGV[5], floor
write(math.max(keep, 2 * leaseMs))
return { 1, now, leaseMs, head() .. string.sub(record, 67) }
`

/**
 * Storing a value never shortens the retention of the key's version floor.
 *
 * ARGV: the load's lease token or '', version or '', whether to raise the floor, freshMs, keepMs, body, minimum
 * retention of a floor, deadline or '', whether the value may replace a higher version. Returns the result (1 stored, 2
 * below the floor, 3 superseded) and the server's time.
 */
const fill = `
read(false)
if ARGV[1] ~= '' and ARGV[1] ~= token then return { 3, now } end
if ARGV[8] ~= '' and now > tonumber(ARGV[8]) then return { 3, now } end
local v = ARGV[2] == '' and floor or tonumber(ARGV[2])
if ARGV[3] == '1' and v > floor then raise(v) end
endLease()
if v < floor or (ARGV[2] ~= '' and ARGV[9] ~= '1' and v < version and fresh > now) then
  write(tonumber(ARGV[7]))
  wake()
  return { 2, now }
end
version, fresh, below = v, now + tonumber(ARGV[4]), 0
local keep = tonumber(ARGV[5])
if floor > 0 then keep = math.max(keep, tonumber(ARGV[7]), redis.call('PTTL', K)) end
redis.call('SET', K, head() .. ARGV[6], 'PX', keep)
wake()
return { 1, now }
`

/** Releases the lease without storing a value, and notifies the waiters. ARGV: token, keepMs. */
const release = `
read(false)
if ARGV[1] ~= token then return 0 end
endLease()
if version < 0 and floor == 0 then redis.call('DEL', K) else write(tonumber(ARGV[2])) end
wake()
return 1
`

/** Extends a lease if the token still matches. ARGV: token, leaseMs. */
const extend = `
read(false)
if ARGV[1] ~= token then return 0 end
lease = now + tonumber(ARGV[2])
write(2 * tonumber(ARGV[2]))
return 1
`

/** Invalidates a key: raises its version floor, or drops its value if no version is given. ARGV: version or '', keepMs. */
const change = `
local keep = tonumber(ARGV[2])
read(false)
if ARGV[1] ~= '' then
  local v = tonumber(ARGV[1])
  if v > floor then
    raise(v)
    write(keep)
  end
  return 1
end
if floor == 0 then
  redis.call('DEL', K)
else
  version, fresh, below = -1, 0, 0
  endLease()
  redis.call('SET', K, head(), 'PX', keep)
end
wake()
return 1
`

/**
 * Reads or updates the state of a cache tag, which is stored as the text "stamp floor changed-at". The stamp changes
 * with every invalidation that has no version. The first storage format has no "changed-at".
 *
 * ARGV: the operation (a version to raise the floor, '' to change the stamp, or '?' to read), a new stamp, keepMs.
 * Returns the stamp, the version floor, and the milliseconds since the last change.
 */
const mark = `
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local old = redis.call('GET', KEYS[1])
local stamp, floor, changed
if old then stamp, floor, changed = string.match(old, '^(%S+) (%d+) ?(%d*)$') end
floor, changed = tonumber(floor or '0'), tonumber(changed) or 0
if not stamp or ARGV[1] == '' then stamp = ARGV[2] end
if ARGV[1] ~= '?' then
  changed = now
  if ARGV[1] ~= '' then floor = math.max(floor, tonumber(ARGV[1])) end
end
redis.call('SET', KEYS[1], string.format('%s %.0f %.0f', stamp, floor, changed), 'PX', ARGV[3])
return { stamp, string.format('%.0f', floor), now - changed }
`

/** Stores a text unless the key already exists, and renews the key's TTL. ARGV: text, keepMs. Returns the text that the key then has. */
const claim = `
local found = redis.call('GET', KEYS[1])
if not found then
  redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
  return ARGV[1]
end
redis.call('PEXPIRE', KEYS[1], ARGV[2])
return found
`

/**
 * `channel` is the prefix of every waiter's channel name. It may contain only letters, digits, `:`, `_`, `.` and `-`,
 * because it is inserted into the Lua source.
 */
export function cacheScripts(channel: string) {
  const start = prelude(channel)
  return { lease: start + lease, fill: start + fill, release: start + release, extend: start + extend, change: start + change, mark, claim }
}
