import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { codeOf, temporaryFolder } from '../../../test/support/apps.ts'
import type { LogMessage } from '../../components/log/contract.ts'
import type { StoredFollowUp } from '../../home/follow-up-contract.ts'
import type { PartitionLogState } from '../../home/partition-contract.ts'
import { accountIn, bank, start } from '../../../test/support/partitions/bank.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { CommitPlan } from '../follow-ups/commit-plan.ts'
import { CrossPartition, initialState } from '../follow-ups/cross-partition.ts'
import { LoadedFollowUps } from '../follow-ups/loaded-follow-ups.ts'
import { inheritLogState, PartitionShare, routingValueOfMessage } from './partition-share.ts'
import { logMessage, MemoryLog } from '../../../test/support/owner/command-log/memory-log.ts'

const { commands } = bank(null).app.definition
const deposit = (body: string): LogMessage => logMessage(7, { type: 'deposit' }, body)
const ann = '{"account":"ann"}'

it.each<[string, string | null, LogMessage]>([
  ['an input that fails the schema', 'ann', deposit(ann)],
  ['a byte order mark', 'ann', deposit(`\ufeff${ann}`)],
  ['a body in UTF-16', null, { ...deposit(''), body: Buffer.from(`\ufeff${ann}`, 'utf16le') }],
  ['a body beyond the limits of this version', 'ann', deposit(`{"account":"ann","x":${'['.repeat(20_000)}${']'.repeat(20_000)}}`)],
  ['no routing value', 'm7', deposit('{}')],
  ['a text that is not JSON', 'm7', deposit('{"account":\n')],
  ['no body', 'm7', { ...deposit(''), body: null }],
  ['an unknown command', null, logMessage(7, { type: 'new' }, ann)],
  ['no command', null, logMessage(7, {}, ann)],
  ['a body that was not decoded', null, { ...deposit(ann), undecodable: 'The schema is unknown.' }],
  ['a binary body', null, deposit('\0\0\0\0\x01\x06ann')],
])('routes a message with %s by %s', (_, value, message) => expect(routingValueOfMessage(message, commands)).toBe(value))

it('routes by tenant without reading the body', () => {
  const byTenant = bank(null, { partitionBy: 'tenant' }).app.definition.commands
  const messages = [deposit('\0'), logMessage(7, { type: 'deposit', tenant: 'north' }, ann)]
  expect(messages.map((message) => routingValueOfMessage(message, byTenant))).toEqual(['default', 'north'])
})

it('handles each command once and in order, wherever the partitions are at each change of their count', async () => {
  const end = 30
  const run = (generations: number[][]): void => {
    const handled: number[] = []
    // The lane a/1 is added to a topic that all partitions have begun.
    const begun = { 'a/0': 'id:0:0' }
    let log: PartitionLogState | undefined = { positions: begun }
    for (const distances of [...generations, [end, end]]) {
      const states: (PartitionLogState | undefined)[] = distances.map((distance, index) => {
        const store = { log, textWith: () => '' }
        const share = new PartitionShare(commands, { index, count: distances.length, generation: 0 }, store)
        const from = Number(log?.positions['a/1']?.split(':')[1] ?? 0)
        for (let offset = from; offset < Math.min(end, from + distance); offset++) {
          const entry = { lane: 'a/1', position: `id:${offset + 1}:0`, message: deposit(`{"account":${offset % 7}}`) }
          if (share.includes(entry.message, entry)) handled.push(offset)
          share.wrap({ record: { positions: JSON.stringify({ ...begun, 'a/1': entry.position }) }, committed() {} }, false).committed()
        }
        return store.log
      })
      log = inheritLogState(states)
    }
    const byKey = (a: number, b: number): number => (a % 7) - (b % 7)
    expect(handled.sort(byKey)).toEqual(Array.from({ length: end }, (_, offset) => offset).sort(byKey))
    expect(log?.inherited).toEqual({})
  }
  await fc.assert(fc.property(fc.array(fc.array(fc.nat(20), { minLength: 1, maxLength: 4 }), { maxLength: 4 }), run), { numRuns: 50 })
})

it('does not hide a gap that only some of the old partitions have passed', () => {
  const inherit = (...positions: string[]) => inheritLogState(positions.map((a) => ({ positions: { a } })))
  expect(inherit('id:95:2', 'id:100:1')?.positions).toEqual({ a: 'id:100:1' })
  expect(() => inherit('new:3:0', 'old:100:0')).toThrow(/recreated.*passGap/)
})

it('refuses a change of the count while only some partitions have begun a topic', () => {
  expect(() => inheritLogState([{ positions: { 'a/0': 'id:5:0' } }, { positions: {} }])).toThrow(/have begun the topic a/)
})

it('inherits no positions of RocketMQ', () => {
  expect(inheritLogState([{ positions: { 'rocketmq:gap': 'none' } }])?.positions).toEqual({})
})

it('reports the partition that is furthest behind, stores skipped positions at a stop, and refuses a start without the log', async () => {
  const [account, to] = [accountIn(0, 2), accountIn(1, 2)]
  const queue = new MemoryLog()
  const options = { dataDir: temporaryFolder(), partitions: 2 }
  for (let n = 0; n < 9; n++) queue.send({ type: 'transfer' }, { account, to, amount: 1 })
  queue.limits = [5, 2]
  const { app, balance } = await start(bank(null, { ...options, queue }))
  await expect.poll(() => app.query(balance, { account: to })).toBe(5)
  await expect.poll(async () => (await app.link.operations.vitals())?.owner?.log).toEqual({ behind: 7, troubleMs: 0 })
  await app.stop()
  expect(queue.offsets).toEqual([5, 2])

  expect(await codeOf(start(bank(null, options)))).toBe('queue-differs')
})

it('keeps the positions in a commit of received follow-ups, and their marks in a commit that also moves the positions', async () => {
  const partition = { index: 0, count: 2, generation: 1 }
  const loaded = new LoadedFollowUps()
  const dependencies = { commands, partition, loaded, lifetime: new Lifetime(), deliver: async () => {}, wake() {} }
  const log = { positions: { a: 'id:1:0' } }
  const store = new CrossPartition(dependencies, JSON.stringify({ ...initialState(partition), log }), 0)
  const row = { command: 'deposit', input: ann, caller: '', term: 1, number: 9 } as StoredFollowUp
  const receiving = store.receive({ generation: 1, from: 1, to: 0, rows: [row] })
  const plan = new CommitPlan(loaded, () => 2, 0)
  const committed = store.plan(plan)
  expect(JSON.parse(plan.positions ?? '')).toMatchObject({ log })
  const { record } = new PartitionShare(commands, partition, store).wrap({ record: { positions: '{"a":"id:2:0"}' }, committed }, false)
  expect(JSON.parse(record.positions ?? '')).toMatchObject({ received: { 1: [1, 9] }, log: { positions: { a: 'id:2:0' } } })
  committed()
  await receiving
})
