/** Table-driven tests of load shedding, on a fake clock. overload.ci.test.ts checks what the callers of a real app receive. */
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import { entryFor } from '../../../test/support/commands.ts'
import { accept, command } from '../../app/command.ts'
import type { Priority } from '../../queue/contract.ts'
import { CommandState } from '../command.ts'
import { LoadShedder } from './load-shedder.ts'

const batchCommandsMax = 4

beforeEach(() => {
  vi.useFakeTimers({ toFake: ['performance'] })
})
afterEach(() => {
  vi.useRealTimers()
})

interface Arrival extends Partial<Pick<CommandState, 'stage' | 'inHome' | 'persistRequested'>> {
  readonly tenant?: string
  readonly priority?: Priority
}

/** One iteration of the owner's loop: commands arrive, the excess commands are refused (shed), and one batch is written. */
interface Turn {
  readonly idleMs?: number
  readonly arrivals: number | readonly Arrival[]
  /** The number of commands in the backlog whose callers do not wait for the outcome. */
  readonly enqueued?: number
  readonly batchMs?: number
}

const times = <T>(length: number, value: T): T[] => Array.from({ length }, () => value)

function commandOf(position: number, { tenant = 'default', priority, ...state }: Arrival): CommandState {
  const definition = command('thing.do', { input: z.unknown(), key: () => 'k', priority, run: () => accept() })
  const created = new CommandState(entryFor(position, { tenant }), definition, { value: {}, caller: null }, null, 'ready', () => {})
  return Object.assign(created, state)
}

/**
 * Returns the commands that were shed in each loop iteration, as indexes into the arrivals of that iteration. A command
 * that arrived in an earlier iteration has a negative index.
 */
function shedIn(turns: readonly Turn[], tookOver = false): number[][] {
  const shedder = new LoadShedder(tookOver)
  let waiting: CommandState[] = []
  let next = 1
  return turns.map(({ idleMs = 0, arrivals, enqueued = 0, batchMs = 50 }) => {
    vi.advanceTimersByTime(idleMs)
    const first = next
    const arrived = (typeof arrivals === 'number' ? times(arrivals, {}) : arrivals).map((arrival) => commandOf(next++, arrival))
    for (const each of arrived) shedder.add(each)
    waiting.push(...arrived.filter(({ stage }) => stage !== 'over'))
    const shed = shedder.selectToShed(waiting.length + enqueued, batchCommandsMax)
    for (const each of shed) each.stage = 'over'
    waiting = waiting.filter(({ stage }) => stage !== 'over')
    const batch = waiting.splice(0, batchCommandsMax)
    shedder.lastBatchedPosition = batch.at(-1)?.entry.position ?? shedder.lastBatchedPosition
    vi.advanceTimersByTime(batchMs)
    shedder.endIteration(batch.length, false)
    return shed.map(({ entry }) => entry.position - first).sort((a, b) => a - b)
  })
}

/** A loop iteration in which twice as many commands arrive as fit into a batch. */
const double: Turn = { arrivals: 8 }
/** After these loop iterations, load shedding is active and no command is waiting. */
const overload = times(3, double)

describe('the number of commands that are shed in each loop iteration', () => {
  it.each<[string, Turn[], number[]]>([
    ['a load that fits the batches', times(4, { arrivals: 4 }), [0, 0, 0, 0]],
    ['a burst that shrinks', [{ arrivals: 40 }, ...times(5, { arrivals: 3 })], [0, 0, 0, 0, 0, 0]],
    ['an excess of 99 ms', [{ ...double, batchMs: 99 }, double], [0, 0]],
    ['an excess of 100 ms', [{ ...double, batchMs: 100 }, double], [0, 8]],
    ['a backlog that does not shrink', [{ arrivals: 5 }, ...times(2, { arrivals: 4 })], [0, 0, 1]],
    ['a burst that shrinks and then grows', [{ arrivals: 40 }, { arrivals: 0 }, { arrivals: 0 }, double, double], [0, 0, 0, 0, 36]],
    ['enqueued commands that callers wait behind anyway', times(3, { ...double, enqueued: 16 }), [0, 0, 0]],
    ['more callers than enqueued commands', times(3, { ...double, enqueued: 7 }), [0, 0, 9]],
  ])('with %s', (_, turns, expected) => {
    expect(shedIn(turns).map(({ length }) => length)).toEqual(expected)
  })

  it.each<[string, Turn[], number[]]>([
    ['a further excess', [{ arrivals: 5 }, double], [1, 4]],
    ['callers that were kept in the previous turn', [{ arrivals: 12, enqueued: 8 }, { arrivals: 4 }], [4, 4]],
    ['a full batch', [{ arrivals: 4 }], [0]],
    ['a pause of 99 ms since the last excess', [{ ...double, idleMs: 49 }], [4]],
    ['a pause of 100 ms since the last excess', [{ ...double, idleMs: 50 }], [0]],
    ['one short batch without excess', [{ arrivals: 1, batchMs: 10 }, double], [0, 4]],
    ['100 ms without excess', [{ arrivals: 4 }, double], [0, 0]],
    ['callers that were admitted behind enqueued commands', [{ arrivals: 12, enqueued: 12 }, { arrivals: 2 }], [0, 2]],
  ])('during an overload, with %s', (_, turns, expected) => {
    expect(shedIn([...overload, ...turns]).map(({ length }) => length)).toEqual([0, 0, 12, ...expected])
  })
})

describe('an excess of commands that lasts 100 ms', () => {
  const calm = times(2, { arrivals: 4 })
  const stall = { arrivals: 4, batchMs: 2_000 }
  const stalls = times(4, [...calm, { ...stall, batchMs: 10_000 }]).flat()
  const excess = (idleMs: number): Turn[] => [{ ...double, idleMs }, double, double]

  it.each<[string, string, Turn[], boolean?]>([
    ['queued', 'within 10 seconds after a takeover', excess(9_899), true],
    ['shed', '10 seconds after a takeover', excess(10_000), true],
    ['queued', 'within three times the length of a stall', [...calm, stall, ...excess(5_899)]],
    ['shed', 'after three times the length of a stall', [...calm, stall, ...excess(6_000)]],
    ['queued', 'after a stall in a short overload', [...overload, stall, ...excess(0)]],
    ['shed', 'after a stall in an overload of 2 seconds', [...times(44, double), stall, ...excess(0)]],
    ['queued', 'after a stall 100 ms after such an overload', [...times(44, double), { arrivals: 4 }, stall, ...excess(0)]],
    [
      'queued',
      'after a stall in a burst that has shrunk for 2 seconds',
      [{ arrivals: 200 }, ...times(44, { arrivals: 0 }), stall, ...excess(0)],
    ],
    ['queued', 'after 40 seconds of stalls without a backlog', [...calm, stall, ...stalls, ...excess(25_000)]],
    ['shed', 'after 40 seconds of stalls with a backlog', [...calm, stall, { arrivals: 5 }, ...stalls, ...excess(25_000)]],
  ])('is %s %s', (expected, _, turns, tookOver) => {
    expect(shedIn(turns, tookOver).at(-1)?.length ? 'shed' : 'queued').toBe(expected)
  })

  it('is measured from the beginning again when the grace period after a stall has ended', () => {
    const turns = [...overload, { ...stall, arrivals: 40, enqueued: 40 }, double, ...excess(6_000)]
    expect(
      shedIn(turns)
        .map(({ length }) => length > 0)
        .slice(-3),
    ).toEqual([false, false, true])
  })
})

describe('the commands that are shed in an overload', () => {
  const of = (tenants: string): Arrival[] => [...tenants].map((tenant) => ({ tenant }))
  const [low, high] = [{ priority: 'low' }, { priority: 'high' }] as const

  it.each<[string, Arrival[], number[]]>([
    ['are the newest', of('aaaaaa'), [4, 5]],
    ['belong to the greedy tenant, if it comes first', of('aaaabb'), [2, 3]],
    ['belong to the greedy tenant, if it comes last', of('bbaaaa'), [4, 5]],
    ['leave the share that one tenant does not use to the other', of('aaaaab'), [3, 4]],
    ['belong to the last tenants, if there are more tenants than places', of('aabcde'), [1, 5]],
    ['have low priority before normal priority', [low, {}, {}, {}, high], [0]],
    ['have normal priority before high priority', [{}, {}, high, high, high], [1]],
    ['may have high priority, if their tenant exceeds its share', [...times(4, high), { ...low, tenant: 'b' }], [3]],
    ['are never stored in home', [...times(4, {}), { inHome: true }], [3]],
    ['are never about to be acknowledged', [...times(4, {}), { persistRequested: true }], [3]],
    ['are never in a batch', [...times(4, {}), { stage: 'batch' }], [3]],
    ['may be on their way to home', [...times(4, {}), { stage: 'home' }], [4]],
    ['free no slots for commands that have ended', [{}, { stage: 'over' }, ...times(4, {})], [5]],
    ['belong to the tenant whose stored commands use up its share', [...times(2, { tenant: 'a', inHome: true }), ...of('abb')], [2]],
    ['are all others, if stored commands exceed the batch', [...times(5, { inHome: true }), {}, {}], [5, 6]],
  ])('%s', (_, arrivals, expected) => {
    expect(shedIn([...overload, { arrivals }]).at(-1)).toEqual(expected)
  })
})
