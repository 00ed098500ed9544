import { connect } from 'node:net'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { Caller, CommandMessage, Link } from '../link/contract.ts'
import { LinkServer } from '../link/server.ts'
import { makePaths } from '../process/paths.ts'
import { detach } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { EdgeLink } from './edge-link.ts'
import { LocalPartition } from './local-partition.ts'
import { Router } from './router.ts'

const layout = { generation: 1, count: 1, rules: { c: 'tenant' } }
const message: CommandMessage = {
  command: 'c',
  id: 'i',
  tenant: 't',
  caller: '',
  input: '{}',
  again: false,
  patient: false,
  prompt: false,
  suspect: false,
}

/** Returns a router with one partition, whose owner calls `onCommand` with the number of the attempt. */
async function routerTo(onCommand: (attempt: number, caller: Caller, server: LinkServer) => void): Promise<Router> {
  const path = makePaths().partition
  let attempts = 0
  const take: Link['take'] = (_, caller) => {
    setImmediate(() => onCommand(++attempts, caller, server))
    return { keep: () => {} }
  }
  const link = { describe: async () => ({ identity: null }), identity: null, operations: {}, take } as unknown as Link
  const server = await LinkServer.open(link, { at: { path } })
  const router = new Router(layout, ['c'])
  router.update({ ...router.routes, owners: [{ path }] })
  onTestFinished(() => {
    router.close()
    return server.close()
  })
  return router
}

function refusalOf(router: Pick<Link, 'take'>, changes: Partial<CommandMessage> = {}): Promise<string> {
  return new Promise((resolve, reject) => {
    router.take({ ...message, ...changes }, { settled: reject, kept: reject, refused: ({ code }) => resolve(code) })
  })
}

/** Returns a function that moves the monotonic clock forward. */
function mockClock(): (ms: number) => void {
  const now = performance.now.bind(performance)
  let offset = 0
  const spy = vi.spyOn(performance, 'now').mockImplementation(() => now() + offset)
  onTestFinished(() => spy.mockRestore())
  return (ms) => {
    offset += ms
  }
}

describe('the router', () => {
  it.each([
    ['stopping', 1, 'stopping'],
    ['stopping', 2, 'outcome-unknown'],
    ['command-unknown', 1, 'not-ready'],
    ['command-unknown', 2, 'outcome-unknown'],
  ] as const)("reports '%s' from attempt %i as '%s'", async (code, last, expected) => {
    const router = await routerTo((attempt, caller, server) => (attempt < last ? server.drop() : caller.refused(new HeadraceError(code))))
    expect(await refusalOf(router)).toBe(expected)
  })

  it('gives up on a command that one owner after another fails to decide', async () => {
    const advance = mockClock()
    let attempts = 0
    const router = await routerTo((attempt, _, server) => {
      attempts = attempt
      if (attempt === 5) advance(31_000)
      server.drop()
    })
    expect([await refusalOf(router), attempts]).toEqual(['outcome-unknown', 5])
  })

  it('gives each partition the full limits of a link, and does not call a resent command refused if that link is full', async () => {
    const router = new Router({ ...layout, count: 8 }, ['c'])
    onTestFinished(() => router.close())
    const input = 'x'.repeat(1 << 20)
    for (let n = 0; n < 1_000; n++) detach(refusalOf(router, { input }))
    await new Promise(setImmediate)
    expect(router.commandCount).toBe(1_000)
    expect(await Promise.race(Array.from({ length: 50 }, () => refusalOf(router, { input, again: true })))).toBe('outcome-unknown')
  })
})

it('an edge sends its commands to its own node again, if a failover has taken the partitions away', async () => {
  const path = makePaths().owner
  const take: Link['take'] = (_, caller) => {
    setImmediate(() => caller.refused(new HeadraceError('input-invalid')))
    return { keep: () => {} }
  }
  const routes = vi.fn(() => Promise.reject(new HeadraceError('route-unknown')))
  const link = { describe: async () => ({ identity: null, layout }), identity: null, operations: { routes }, take } as unknown as Link
  const server = await LinkServer.open(link, { at: { path } })
  const edge = new EdgeLink({ connect: () => connect(path), unavailableMsMax: 10_000, waitingMax: 10, waitingUnitsMax: 1_000 })
  onTestFinished(() => {
    edge.close()
    return server.close()
  })
  await expect.poll(() => routes.mock.calls.length).toBeGreaterThan(0)
  await expect.poll(() => refusalOf(edge)).toBe('input-invalid')
})

it('a process that never finishes its start counts as stalled, so that another node takes its partition', () => {
  const advance = mockClock()
  const process = { path: '', ready: new Promise<Link>(() => {}), stop: async () => {} }
  const local = new LocalPartition(0, process, { onChange: () => {}, onFailure: () => {} })
  advance(60_000)
  expect(local.state).toBe('starting')
  advance(60_000)
  expect(local.state).toBe('stalled')
})
