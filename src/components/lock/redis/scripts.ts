/**
 * The lock protocol, implemented as Lua scripts. Redis runs each script atomically.
 *
 * The state of one lock is a string at KEYS[1], in one of three forms:
 *
 *   f<last>                                    free, no waiters
 *   x<last> <keep> <permits> <limit> <id>      one holder, no waiters
 *   m<last> <limit> <used> <earliest> <seq>    any other state
 *
 * `last` is the last token in 16 digits, and `used` is the number of permits in use. No lease expires before the time
 * `earliest`. `seq` is the sequence number of the last waiter. In a reply, `tokenBefore` is `last` before the call.
 *
 * In form x, the token is also the time of the grant. From that time, the lease lasts for `keep` minus the holder's
 * token retention time (`tokenMemoryMs`). The holder's client name ends with that retention time. If a stored name
 * lacks it, this client's retention time is assumed.
 *
 * Only form m uses additional keys:
 * - `:h` is a hash of the holders, from id to "permits token expiry".
 * - `:q` is the queue, a sorted set of ids in order of arrival.
 * - `:w` is a hash of the waiters, from id to "permits ttl deadline".
 *
 * The script derives these key names from KEYS[1]. They share its hash tag, and therefore its slot. This reduces the
 * data sent in the most important case, an uncontended lock. Calls on an uncontended lock only read and write the one
 * string, and do no arithmetic: 16-digit numbers are compared as text, and the token is the unmodified clock reading.
 * This halves the duration of those calls.
 *
 * Times are milliseconds on the server's clock. A token is the server's time in microseconds, or the last token plus
 * one if that is higher. The last token is retained for `tokenMemoryMs` after the last lease, in case the clock is set
 * back. Computed numbers are formatted with %.0f, because Lua would write large numbers as 1.7e+15.
 */
import { readWriteLimit } from '../contract.ts'

export interface LockScriptOptions {
  readonly prefix: string
  /** In a cluster, notifications are published on the lock's shard, because only there does the reply count the subscribers. */
  readonly cluster: boolean
  readonly waitersMax: number
  readonly memoryMs: number
}

const clock = `
local time = redis.call('TIME')
local us = time[1] * 1000000 + time[2]
local now = math.floor(us / 1000)
`

/** Matches form x, and captures its five fields. */
const holderPattern = "'^x(%d+) (%d+) (%d+) (%d+) (.*)$'"

const memoryPattern = ':m(%d+)/'

/** Other clients read the value from the ids of this client's acquisitions. */
export const withTokenMemory = (client: string, memoryMs: number): string => `${client}:m${memoryMs}`

export const tokenMemoryMsOf = (id: string, defaultMs: number): number => Number(/:m(\d+)\//.exec(id)?.[1] ?? defaultMs)

/**
 * Returns the Lua code for a contended lock whose state is in the variable `value`. The code removes expired leases,
 * then grants the lock to the waiters in order while enough permits are free. `PUBLISH` returns the number of clients
 * that received a notification. A waiter whose client is not subscribed counts as dead, and is skipped.
 */
const contendedStateMachine = ({ prefix, cluster, memoryMs }: LockScriptOptions): string => `
local H, Q, W = L .. ':h', L .. ':q', L .. ':w'
local last, limit, used, earliest, seq = 0, 0, 0, 0, 0
local waiting = 0

local function text(number) return string.format('%.0f', number) end

if value then
  local form = string.sub(value, 1, 1)
  if form == 'f' then
    last = tonumber(string.sub(value, 2))
  elseif form == 'x' then
    local t, k, p, l, who = string.match(value, ${holderPattern})
    last, limit, used = tonumber(t), tonumber(l), tonumber(p)
    earliest = math.floor(last / 1000) + k - (string.match(who, '${memoryPattern}') or ${memoryMs})
    redis.call('HSET', H, who, p .. ' ' .. t .. ' ' .. text(earliest))
  else
    local t, l, u, e, s = string.match(value, '^m(%d+) (%d+) (%d+) (%d+) (%d+)$')
    last, limit, used, earliest, seq = tonumber(t), tonumber(l), tonumber(u), tonumber(e), tonumber(s)
    waiting = redis.call('ZCARD', Q)
  end
end
local before = last
local kept = 0

local function keep(ms)
  if ms > kept then kept = ms end
end

local function sweep()
  used, earliest = 0, 0
  local fields = redis.call('HGETALL', H)
  for i = 1, #fields, 2 do
    local p, x = string.match(fields[i + 1], '^(%d+) %d+ (%d+)$')
    p, x = tonumber(p), tonumber(x)
    if x <= now then
      redis.call('HDEL', H, fields[i])
    else
      used = used + p
      if earliest == 0 or x < earliest then earliest = x end
    end
  end
end

local function grant(who, p, ttl)
  last = math.max(last + 1, us)
  used = used + p
  local x = now + ttl
  if earliest == 0 or x < earliest then earliest = x end
  redis.call('HSET', H, who, p .. ' ' .. text(last) .. ' ' .. text(x))
  keep(ttl)
end

local function drop(who)
  redis.call('ZREM', Q, who)
  redis.call('HDEL', W, who)
  waiting = waiting - 1
end

local function tell(who, word)
  local client = string.match(who, '^(.*)/')
  return redis.call(${cluster ? "'SPUBLISH', L .. ':c:'" : `'PUBLISH', '${prefix}wake:'`} .. client, word .. ' ' .. who)
end

local function serve()
  if used == 0 then earliest = 0 elseif earliest <= now then sweep() end
  while waiting > 0 do
    local head = redis.call('ZRANGE', Q, 0, 0)[1]
    local entry = redis.call('HGET', W, head)
    local p, ttl, deadline = string.match(entry or '0 0 0', '^(%d+) (%d+) (%d+)$')
    p, ttl, deadline = tonumber(p), tonumber(ttl), tonumber(deadline)
    if deadline <= now then
      drop(head)
    elseif used + p > limit then
      -- If some permits are free, check that the first waiter is still connected. A dead waiter would block the waiters behind it.
      if used == limit or tell(head, 'p 0') > 0 then break end
      drop(head)
    elseif tell(head, 'g ' .. text(math.max(last + 1, us))) == 0 then
      drop(head)
    else
      drop(head)
      grant(head, p, ttl)
    end
  end
end

local function save()
  local left = redis.call('PTTL', L)
  local ms = math.max(kept + ${memoryMs}, left)
  if used == 0 and waiting == 0 then
    redis.call('PSETEX', L, ms, string.format('f%016.0f', last))
  else
    redis.call('PSETEX', L, ms, string.format('m%016.0f', last) .. ' ' .. limit .. ' ' .. used .. ' ' .. text(earliest) .. ' ' .. text(seq))
    for _, name in ipairs({ H, Q, W }) do redis.call('PEXPIRE', name, ms) end
  end
end

local function endsIn()
  if used == 0 then return 0 end
  return math.max(earliest - now, 0)
end
`

/**
 * ARGV contains the id, the ttl plus `tokenMemoryMs`, the wait time, `tokenFloor` in 16 digits, and the text ' permits
 * limit ' with those two numbers, unless the lock is exclusive. Returns the token as text, or { state, token or limit,
 * ms, tokenBefore }.
 *
 * The script uses PSETEX instead of SET with PX. Inside a script, SET with PX takes twice as long, because the server
 * rewrites the command for its replicas.
 */
const acquire = (stateMachine: string, { waitersMax, memoryMs }: LockScriptOptions): string => `
local L, id = KEYS[1], ARGV[1]
local value = redis.call('GET', L)
local time = redis.call('TIME')
if not value or string.byte(value) == 102 then
  local token = time[1] .. string.sub('00000' .. time[2], -6)
  if token > ARGV[4] and (not value or token > string.sub(value, 2)) then
    redis.call('PSETEX', L, ARGV[2], 'x' .. token .. ' ' .. ARGV[2] .. (ARGV[5] or ' ${readWriteLimit} ${readWriteLimit} ') .. id)
    return token
  end
end
local us = time[1] * 1000000 + time[2]
local now = math.floor(us / 1000)
local permits, asked = string.match(ARGV[5] or ' ${readWriteLimit} ${readWriteLimit} ', ' (%d+) (%d+) ')
permits, asked = tonumber(permits), tonumber(asked)
local ttl, floor = ARGV[2] - ${memoryMs}, tonumber(ARGV[4])
${stateMachine}
if floor > last then last = floor end
serve()
local mine = redis.call('HGET', H, id)
if mine then
  save()
  local token, x = string.match(mine, '^%d+ (%d+) (%d+)$')
  return { 1, tonumber(token), tonumber(x) - now, before }
end
if redis.call('HEXISTS', W, id) == 1 then
  save()
  return { 0, before, endsIn(), before }
end
if used == 0 and waiting == 0 then limit = asked end
if limit ~= asked then
  save()
  return { -2, limit, 0, before }
end
if waiting == 0 and used + permits <= limit then
  grant(id, permits, ttl)
  save()
  return { 1, last, ttl, before }
end
local wait = tonumber(ARGV[3])
if wait == 0 then
  save()
  return { -1, before, endsIn(), before }
end
if waiting >= ${waitersMax} then
  save()
  return { -3, before, 0, before }
end
seq = seq + 1
redis.call('ZADD', Q, seq, id)
redis.call('HSET', W, id, permits .. ' ' .. ttl .. ' ' .. text(now + wait))
waiting = waiting + 1
keep(wait + ttl)
save()
return { 0, before, endsIn(), before }
`

/** ARGV[1] is the id. Returns 1 if the caller was the only holder of an uncontended lock, or else { held, tokenBefore }. */
const release = (stateMachine: string): string => `
local L, id = KEYS[1], ARGV[1]
local value = redis.call('GET', L)
if not value then return { 0, 0 } end
if string.byte(value) == 120 then
  local token = string.sub(value, 2, 17)
  if string.sub(value, -#id - 1) ~= ' ' .. id then return { 0, tonumber(token) } end
  redis.call('SET', L, 'f' .. token, 'KEEPTTL')
  return 1
end
${clock}
${stateMachine}
local found = 0
local mine = redis.call('HGET', H, id)
if mine then
  redis.call('HDEL', H, id)
  used = used - tonumber(string.match(mine, '^%d+'))
  found = 1
elseif redis.call('HEXISTS', W, id) == 1 then
  drop(id)
  found = 1
end
serve()
save()
return { found, before }
`

/** ARGV: id, token, ttl. Returns 1 if the caller is the only holder of an uncontended lock, or else { held, tokenBefore }. */
const extend = ({ memoryMs }: LockScriptOptions): string => `
local L, id = KEYS[1], ARGV[1]
local value = redis.call('GET', L)
if not value then return { 0, 0 } end
${clock}
local ends = now + ARGV[3]
if string.byte(value) == 120 then
  local token, k, p, l, who = string.match(value, ${holderPattern})
  local from = math.floor(tonumber(token) / 1000)
  if who ~= id or tonumber(token) ~= tonumber(ARGV[2]) or from + k - ${memoryMs} <= now then return { 0, tonumber(token) } end
  redis.call('PSETEX', L, ARGV[3] + ${memoryMs}, string.format('x%s %.0f %s %s %s', token, ends - from + ${memoryMs}, p, l, id))
  return 1
end
local last = tonumber(string.match(value, '^.(%d+)'))
local mine = redis.call('HGET', L .. ':h', id)
if not mine then return { 0, last } end
local p, token, x = string.match(mine, '^(%d+) (%d+) (%d+)$')
if tonumber(token) ~= tonumber(ARGV[2]) or tonumber(x) <= now then return { 0, last } end
redis.call('HSET', L .. ':h', id, string.format('%s %s %.0f', p, token, ends))
-- If there are other holders, the stored earliest expiry is never raised. A value that is too early is safe, and is corrected when that time is reached.
local t, l, used, e, seq = string.match(value, '^m(%d+) (%d+) (%d+) (%d+) (%d+)$')
if used == p or ends < tonumber(e) then e = string.format('%.0f', ends) end
local ms = math.max(ARGV[3] + ${memoryMs}, redis.call('PTTL', L))
redis.call('PSETEX', L, ms, 'm' .. t .. ' ' .. l .. ' ' .. used .. ' ' .. e .. ' ' .. seq)
for _, name in ipairs({ ':h', ':q', ':w' }) do redis.call('PEXPIRE', L .. name, ms) end
return { 1, last }
`

/** ARGV[1] is a holder's id, or empty for all holders. Returns the number of broken leases. */
const breakHolders = (stateMachine: string): string => `
local L, id = KEYS[1], ARGV[1]
local value = redis.call('GET', L)
if not value then return 0 end
${clock}
${stateMachine}
local broken = 0
for _, who in ipairs(redis.call('HKEYS', H)) do
  if id == '' or id == who then
    redis.call('HDEL', H, who)
    tell(who, 'b 0')
    broken = broken + 1
  end
end
sweep()
serve()
save()
return broken
`

/** Returns the server's time, the state string, the number of waiters, and the holders. */
const status = `
${clock}
return { now, redis.call('GET', KEYS[1]) or '', redis.call('ZCARD', KEYS[1] .. ':q'), redis.call('HGETALL', KEYS[1] .. ':h') }
`

export interface LockScripts {
  readonly acquire: string
  readonly release: string
  readonly extend: string
  readonly break: string
  readonly status: string
}

export function lockScripts(options: LockScriptOptions): LockScripts {
  const stateMachine = contendedStateMachine(options)
  return {
    acquire: acquire(stateMachine, options),
    release: release(stateMachine),
    extend: extend(options),
    break: breakHolders(stateMachine),
    status,
  }
}
