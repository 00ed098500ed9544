import { Registry } from 'prom-client'
import { describe, expect, test } from 'vitest'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Throttle } from './throttle.ts'

const slow = new HeadraceError('queue-slow', 'Too many.', { retryAfterMs: 1_000 })

/**
 * Simulates an edge and its owner on a fake clock. The owner queues at most 100 commands, and accepts some of the
 * queued commands every 10 ms.
 */
function edge() {
  let now = 0
  let taken = 0
  let seen = 0
  const registry = new Registry()
  const throttle = new Throttle(registry, () => now)
  const waiting: string[] = []
  return {
    throttle,
    registry,
    /**
     * Runs the simulation for `ms` milliseconds. Every 10 ms, each entry of `tenants` sends one command, and the owner
     * accepts up to `takes` commands. Returns how many commands the owner received (`seen`) and accepted (`taken`), and
     * the accepted count per tenant (`of`).
     */
    offer(tenants: (step: number) => readonly string[], takes: number, ms: number) {
      const before = { seen, taken }
      const of = new Map<string, number>()
      for (const end = now + ms; now < end; now += 10) {
        for (const tenant of waiting.splice(0, takes)) {
          throttle.recordResult('buy', tenant, null)
          of.set(tenant, (of.get(tenant) ?? 0) + 1)
          taken += 1
        }
        for (const tenant of tenants(now / 10)) {
          if (throttle.checkRefusal('buy', tenant) !== null) continue
          seen += 1
          waiting.push(tenant)
          if (waiting.length <= 100) continue
          // Like the real owner, refuse a command of the tenant that sends the most when the queue is full.
          const greedy = waiting.lastIndexOf('greedy')
          for (const refused of waiting.splice(greedy, 1)) throttle.recordResult('buy', refused, slow)
        }
      }
      return { seen: seen - before.seen, taken: taken - before.taken, of }
    },
  }
}

const many = (commands: number, tenant = 'a') => {
  const tenants = Array<string>(commands).fill(tenant)
  return () => tenants
}

describe('the throttle of an edge whose owner refuses commands', () => {
  test('forwards as many commands as the owner accepts, and only a few more', () => {
    const { offer } = edge()
    offer(many(500), 100, 500)
    const { seen, taken } = offer(many(500), 100, 5_000)
    expect(taken).toBeGreaterThan(49_500)
    expect(seen / taken).toBeLessThan(1.25)
  })

  test('forwards only a few more commands than the owner accepts if each command has a different tenant', () => {
    const { offer } = edge()
    const manyTenants = (step: number) => Array.from({ length: 500 }, (_, index) => `user-${step}-${index}`)
    offer(manyTenants, 100, 500)
    const { seen, taken } = offer(manyTenants, 100, 5_000)
    expect(taken).toBeGreaterThan(49_500)
    expect(seen / taken).toBeLessThan(1.25)
  })

  test('does not throttle tenants that stay within their share while one tenant floods the owner', () => {
    const { offer } = edge()
    const ten = [...Array.from({ length: 90 }, (_, index) => `small-${index % 9}`), ...Array<string>(410).fill('greedy')]
    const shuffled = (step: number) => ten.map((_, index) => ten[(index * 7 + step) % ten.length] as string)
    offer(shuffled, 100, 500)
    const { seen, taken, of } = offer(shuffled, 100, 5_000)
    expect(taken).toBeGreaterThan(49_500)
    expect(seen / taken).toBeLessThan(1.25)
    for (let index = 0; index < 9; index++) expect(of.get(`small-${index}`)).toBeGreaterThan(4_950)
  })

  test("detects that the owner's capacity has grown, and stops throttling when the overload ends", () => {
    const { offer } = edge()
    offer(many(500), 10, 1_000)
    offer(many(500), 100, 500)
    expect(offer(many(500), 100, 1_000).taken).toBeGreaterThan(9_900)
    offer(many(70), 100, 50)
    expect(offer(many(70), 100, 1_000)).toMatchObject({ seen: 7_000, taken: 7_000 })
  })

  test('keeps probing an owner that has accepted nothing for a long time, and recovers with it', () => {
    const { offer } = edge()
    offer(many(100), 0, 60_000)
    expect(offer(many(100), 0, 1_000).seen).toBeLessThanOrEqual(21)
    offer(many(100), 100, 500)
    expect(offer(many(100), 100, 1_000).taken).toBeGreaterThan(9_900)
  })

  test('applies a rate limit only to its tenant and command name, and ignores refusals of a single command or key', () => {
    const { throttle } = edge()
    const refused = (error: HeadraceError, command = 'buy', tenant = 'a') => {
      throttle.recordResult('buy', 'a', error)
      throttle.checkRefusal(command, tenant)
      return throttle.checkRefusal(command, tenant)?.problem.code
    }
    expect(refused(new HeadraceError('rate-limited', '', { details: { of: 'key' } }))).toBeUndefined()
    expect(refused(new HeadraceError('key-blocked'))).toBeUndefined()
    expect(refused(new HeadraceError('input-invalid'))).toBeUndefined()
    const rate = new HeadraceError('rate-limited', '', { details: { of: 'tenant' } })
    for (let sent = 0; sent < 50; sent++) expect(refused(rate)).toBeUndefined()
    expect(refused(rate)).toBe('rate-limited')
    for (let sent = 0; sent < 150; sent++) expect(refused(rate, 'buy', 'b')).toBeUndefined()
    expect(refused(rate, 'look')).toBeUndefined()
    // After one tenant is refused, the other tenants share an initial credit of 100 commands. They are throttled only when that
    // credit is used up.
    expect(refused(slow, 'buy', 'b')).toBeUndefined()
    for (let user = 0; user < 100; user++) throttle.checkRefusal('buy', `user-${user}`)
    expect(refused(slow, 'buy', 'b')).toBe('queue-slow')
  })

  test('counts its refusals in headrace_http_refusals_total', async () => {
    const { offer, registry } = edge()
    const { seen } = offer(many(100), 10, 1_000)
    expect(await registry.metrics()).toContain(`headrace_http_refusals_total{command="buy",answer="queue-slow"} ${10_000 - seen}`)
  })
})

test('the overload of one partition throttles no command, because the next one may be for another partition', () => {
  const { throttle } = edge()
  const refusal = new HeadraceError('queue-slow', 'Too many.', { details: { partition: 1 } })
  const refused = Array.from({ length: 500 }, () => {
    throttle.recordResult('buy', 'ann', refusal)
    return throttle.checkRefusal('buy', 'ann')
  })
  expect(refused.filter((each) => each !== null)).toEqual([])
})
