/**
 * The Lua scripts of the cache's invalidation bus. They operate on one Redis hash with these fields:
 *
 *   e           the epoch: a random name that is chosen when the hash is created
 *   b           the time at which the epoch began
 *   s           the sequence number of the last message in the epoch
 *   n<client>   the end of the client's *lease*, during which it may trust its L1
 *
 * Times are milliseconds on the server's clock. One atomic script numbers and publishes a message, so every subscriber
 * receives the messages in order and without gaps.
 *
 * A client starts a new epoch if it has seen a higher sequence number than the server has. In that case a lagging
 * replica has taken over, and would assign the same numbers again.
 */

/**
 * ARGV: the client, the name for a new epoch if one is needed, trustMs, and the epoch and number of the last message
 * that the client has seen.
 */
const prelude = `
local B = KEYS[1]
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local function text(number) return string.format('%.0f', number) end
local epoch = redis.call('HGET', B, 'e')
if not epoch or (epoch == ARGV[4] and tonumber(redis.call('HGET', B, 's')) < tonumber(ARGV[5])) then
  epoch = ARGV[2]
  redis.call('HSET', B, 'e', epoch, 'b', text(now), 's', 0)
end
`

/** Renews the client's lease. Returns the epoch and the number of its last message. */
const renew = `
redis.call('HSET', B, 'n' .. ARGV[1], text(now + tonumber(ARGV[3])))
return { epoch, tonumber(redis.call('HGET', B, 's')) }
`

/**
 * ARGV: the arguments of `prelude`, then the message. Returns:
 * - the epoch and the number of the message,
 * - how long leases from before this epoch may still last,
 * - the number of subscribers that received the message,
 * - the name and the remaining lease time of every other client with a lease.
 */
const publish = (channel: string): string => `
local number = redis.call('HINCRBY', B, 's', 1)
local fields = redis.call('HGETALL', B)
local answer = { epoch, number, 0, 0 }
for i = 1, #fields, 2 do
  local name = fields[i]
  if string.sub(name, 1, 1) == 'n' then
    local left = tonumber(fields[i + 1]) - now
    if left <= 0 then
      redis.call('HDEL', B, name)
    elseif name ~= 'n' .. ARGV[1] then
      answer[#answer + 1] = string.sub(name, 2)
      answer[#answer + 1] = left
    end
  elseif name == 'b' then
    answer[3] = math.max(0, tonumber(fields[i + 1]) + tonumber(ARGV[3]) - now)
  end
end
answer[4] = redis.call('PUBLISH', '${channel}', epoch .. ' ' .. text(number) .. ' ' .. ARGV[1] .. '\\n' .. ARGV[6])
return answer
`

export function busScripts(channel: string) {
  return { renew: prelude + renew, publish: prelude + publish(channel) }
}
