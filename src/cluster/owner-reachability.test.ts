import { expect, it } from 'vitest'
import { OwnerReachability } from './owner-reachability.ts'

/**
 * In `polls`, each character is one poll of home. A digit is the owner's latest heartbeat in home, and '+' is a
 * response from the owner over the link.
 */
it.each([
  { name: 'at every fourth heartbeat without a response', polls: '12345678', brokenAt: '48' },
  { name: 'at the sixth heartbeat without a connection', polls: '12345678', isConnected: false, brokenAt: '6' },
  { name: 'only four heartbeats after the last response', polls: '123+4567', brokenAt: '7' },
  { name: 'at no time while the owner sends no new heartbeat', polls: '11111111', everyMs: 60_000, brokenAt: '' },
  { name: 'later if heartbeats are less than 150 ms apart', polls: '12345678', everyMs: 149, brokenAt: '7' },
])('the link to the owner counts as broken $name', ({ polls, isConnected = true, everyMs = 150, brokenAt }) => {
  const reach = new OwnerReachability()
  let found = ''
  for (const [index, poll] of [...polls].entries()) {
    if (poll === '+') reach.markReachable()
    else if (reach.isBroken(poll, isConnected, index * everyMs)) found += poll
  }
  expect(found).toBe(brokenAt)
})
