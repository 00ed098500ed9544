/** Tests the waiting room through the backlog, on a fake clock. `overload.ci.test.ts` tests it with a real app. */
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { entryFor } from '../../../test/support/commands.ts'
import type { AnyCommand } from '../../app/command.ts'
import { type Limits, resolveOptions } from '../../app/options.ts'
import { noCounts } from '../../home/contract.ts'
import type { CommandMessage, Taken } from '../../link/contract.ts'
import type { Priority } from '../../components/queue/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Backlog } from '../backlog/backlog.ts'
import { callerId } from '../outcome.ts'

beforeEach(() => void vi.useFakeTimers({ toFake: ['performance'] }))
afterEach(() => void vi.useRealTimers())

type Arrival = Partial<CommandMessage> & { readonly key?: string; readonly priority?: Priority }

/** The next batch is already full, so every further request has to wait. A batch has four commands. */
function crowded(options: Partial<Limits> = {}) {
  const limits = resolveOptions({ batchCommandsMax: 4, ...options }, {})
  const backlog = new Backlog({ limits, commands: new Map(), firstPosition: 1, counts: noCounts, liveCounts: noCounts, blocked: [] })
  backlog.admission.decided = 1_000_000
  const replies: string[] = []
  const add = (id: string, { key = 'hot', priority, ...changes }: Arrival = {}): Required<Taken> => {
    const entry = entryFor(0, { callerId: id, key })
    const checked = { ...entry, command: { name: 'thing.do', options: { priority } } as AnyCommand, value: {}, caller: null }
    const message = { ...entry, id, patient: false, prompt: true, again: false, suspect: false, ...changes }
    const reply = (text: string): unknown => replies.push(`${id} ${text}`)
    const caller = { settled: () => reply('settled'), kept: () => reply('kept'), refused: ({ code }: HeadraceError) => reply(code) }
    return backlog.add(checked, message, caller) as Required<Taken>
  }
  /** Adds requests until one is refused, and returns how many have entered. */
  const fill = (arrival: Arrival = {}): number => {
    for (let count = 0; count < 10_000; count++) {
      try {
        add(`fill-${count}`, arrival)
      } catch (error) {
        expect(error).toMatchObject({ code: 'queue-slow', status: 503, retryAfterMs: 1_000 })
        return count
      }
    }
    return Number.POSITIVE_INFINITY
  }
  const nextBatch = (): string[] => {
    backlog.acceptFromRoom()
    return backlog.takeBatch().map(({ entry }) => callerId(entry.id))
  }
  const measure = (...batchesMs: number[]): void => {
    for (const ms of batchesMs) backlog.admission.recordBatch(4, ms)
  }
  for (const id of 'abcd') add(id, { key: 'first' })
  const addAll = (ids: string, arrival?: Arrival) => [...ids].map((id) => add(id, arrival))
  /** Takes the batch that was full from the beginning. */
  const skipFirstBatch = (): void => void backlog.takeBatch()
  return { backlog, replies, add, addAll, fill, nextBatch, measure, skipFirstBatch }
}

describe('a request that does not fit into the next batch', () => {
  it('has no position until its batch is formed, and is never written to home', () => {
    const { backlog, addAll, nextBatch, skipFirstBatch } = crowded({ memoryCommandsMax: 16 })
    addAll('efghijklmnopqrstuvwxyz')
    expect([backlog.position, backlog.room.size, backlog.takeToPersist()]).toEqual([4, 22, []])
    skipFirstBatch()
    expect(nextBatch()).toEqual([...'efgh'])
    expect([backlog.position, backlog.room.size]).toEqual([8, 18])
  })

  it.each([{ key: 'other' }, { tenant: 'other' }])('joins the next batch with %o, ahead of a crowd', (arrival) => {
    const { add, addAll, nextBatch, skipFirstBatch } = crowded()
    addAll('efghijklmnop')
    add('bystander', arrival)
    skipFirstBatch()
    expect(nextBatch()).toContain('bystander')
  })

  it('is dropped if its caller leaves, while an accepted command is stored', () => {
    const { backlog, replies, addAll, nextBatch, skipFirstBatch } = crowded()
    const [e, f] = addAll('efg')
    f?.leave()
    skipFirstBatch()
    backlog.acceptFromRoom()
    e?.leave()
    expect(backlog.takeToPersist().map(({ entry }) => callerId(entry.id))).toEqual(['e'])
    expect(nextBatch()).toEqual(['e', 'g'])
    expect([replies, backlog.admission.callers]).toEqual([['f wait-aborted'], 6])
  })

  it('is reported as dropped only if it is no resend', () => {
    const { backlog, add } = crowded()
    const dropped: string[] = []
    backlog.onDropped = ({ id }) => dropped.push(callerId(id))
    for (const taken of [add('first'), add('resent', { again: true })]) taken.leave()
    expect(dropped).toEqual(['first'])
  })

  it('gets one reply when the backlog closes', () => {
    const { backlog, replies, add } = crowded()
    const taken = add('e')
    backlog.close(new HeadraceError('stopping'))
    taken.leave()
    taken.keep()
    expect([replies.slice(4), backlog.room.size, backlog.admission.callers]).toEqual([['e stopping'], 0, 0])
  })

  it('is not accepted while large inputs fill the next batch', () => {
    const { backlog, addAll, nextBatch, skipFirstBatch } = crowded({ batchBytesMax: 1_024 })
    skipFirstBatch()
    addAll('efghijkl', { input: 'x'.repeat(512) })
    expect(backlog.room.size).toBe(6)
    expect([nextBatch(), nextBatch(), backlog.room.size]).toEqual([['e', 'f'], ['g', 'h'], 4])
  })

  it('shares a full batch although another key has large inputs', () => {
    const { add, addAll, nextBatch, skipFirstBatch } = crowded({ batchBytesMax: 1_024 })
    addAll('efghijkl', { input: 'x'.repeat(500) })
    for (const key of 'xyz') add(key, { key })
    skipFirstBatch()
    expect(nextBatch()).toEqual([...'efxy'])
  })

  it('is accepted no faster than batches of large inputs are applied', () => {
    const { backlog, add, nextBatch, skipFirstBatch } = crowded({ batchBytesMax: 1_024 })
    for (let id = 0; id < 80; id++) add(String(id), { input: 'x'.repeat(id % 2 === 0 ? 500 : 560) })
    skipFirstBatch()
    for (let batch = 0; batch < 40; batch++) nextBatch()
    expect(backlog.admission.ready).toBeLessThanOrEqual(3)
  })

  it('is not starved by commands that bypass the room', () => {
    const { add, addAll, nextBatch } = crowded()
    add('waiting')
    addAll('efgh', { key: 'bulk', prompt: false })
    expect([nextBatch(), nextBatch(), nextBatch()].flat()).toContain('waiting')
  })

  it('gets half of each batch once it is overdue', () => {
    const { add, addAll, nextBatch, skipFirstBatch } = crowded()
    addAll('efgh')
    vi.advanceTimersByTime(5_001)
    for (const key of 'stuvwxyz') add(key, { key })
    skipFirstBatch()
    expect(nextBatch()).toEqual(['e', 'f', 's', 'g'])
  })
})

describe('a later command of the same key does not overtake', () => {
  it.each<[string, Arrival]>([
    ['that only needs to be stored', { prompt: false }],
    ['of another tenant that only needs to be stored', { prompt: false, tenant: 'other' }],
    ['of a bulk request', { prompt: false, patient: true }],
    ['that is resent to a new owner', { again: true }],
    ['that does not fit into the room', { prompt: false, input: `"${'x'.repeat(1_021)}"` }],
  ])('if it is one %s', (_, arrival) => {
    const { backlog, add, skipFirstBatch } = crowded({ memoryBytesMax: 1_024 })
    add('earlier')
    add('later', arrival).keep()
    skipFirstBatch()
    backlog.acceptFromRoom()
    expect(backlog.takeToPersist().map(({ entry }) => [callerId(entry.id), entry.position])).toEqual([
      ['earlier', 5],
      ['later', 6],
    ])
  })

  it('if it has waited a second to be stored, and takes only the earlier requests of its key along', () => {
    const { backlog, add, addAll } = crowded()
    addAll('efghijkl')
    add('stored', { prompt: false }).keep()
    addAll('xyz')
    const toPersist = (): string[] => {
      backlog.acceptFromRoom()
      return backlog.takeToPersist().map(({ entry }) => callerId(entry.id))
    }
    expect(toPersist()).toEqual([])
    vi.advanceTimersByTime(1_000)
    expect(toPersist()).toEqual([...'efghijkl', 'stored'])
    expect(backlog.room.size).toBe(3)
  })
})

describe('a request is refused at its arrival', () => {
  it.each<[Priority, number]>([
    ['low', 97],
    ['normal', 197],
    ['high', 397],
  ])('if it would wait too long for priority %s', (priority, expected) => {
    const { fill, measure, replies } = crowded()
    measure(100, 100, 100)
    expect([fill({ priority }), replies]).toEqual([expected, []])
  })

  it('also if batchBytesMax limits the batches', () => {
    const { backlog, fill } = crowded({ batchBytesMax: 1_024 })
    for (let batch = 0; batch < 3; batch++) backlog.admission.recordBatch(1, 100)
    expect(fill({ input: 'x'.repeat(1_024) })).toBe(50)
  })

  it('by the time of small batches, once the rate of full batches is out of date', () => {
    const { backlog, fill, measure } = crowded()
    measure(1, 1, 1)
    vi.advanceTimersByTime(60_001)
    for (let batch = 0; batch < 3; batch++) backlog.admission.recordBatch(1, 100)
    expect(fill()).toBe(197)
  })

  it.each<Arrival>([{ priority: 'high' }, { priority: 'low' }, { prompt: false }])('at expectedWaitMsMax, also with %o', (arrival) => {
    const { add, fill, measure } = crowded({ expectedWaitMsMax: 200 })
    measure(100, 100, 100)
    add('waiting')
    expect(fill(arrival)).toBe(4)
  })

  it('unless it is a line of a bulk request, which must not hold up the lines of other keys', () => {
    const { backlog, add, addAll, measure } = crowded({ expectedWaitMsMax: 200 })
    measure(100, 100, 100)
    add('waiting')
    addAll('efghijklmnop', { prompt: false, patient: true })
    add('cold', { key: 'cold', prompt: false, patient: true })
    expect([backlog.room.size, backlog.position]).toEqual([13, 5])
  })

  it('earlier if waitingRoomMsMax is lower', () => {
    const { fill, measure } = crowded({ waitingRoomMsMax: 200 })
    measure(100, 100, 100)
    expect(fill()).toBe(5)
  })

  it.each([[[]], [[9_000]], [[9_000, 9_000]], [[9_000, 9_000, 1]], [[1, 1, 1, 9_000]]])(
    'but not because of batches of %j ms',
    (batchesMs) => {
      const { fill, measure } = crowded()
      measure(...batchesMs)
      expect(fill()).toBe(Number.POSITIVE_INFINITY)
    },
  )

  it.each<[string, Partial<Limits>, number]>([
    ['time', { waitingRoomMsMax: 1_000 }, 37],
    ['inFlightMax', { inFlightMax: 100 }, 90],
    ['memoryBytesMax', { memoryBytesMax: 2_000, waitingRoomMsMax: 60_000 }, 900],
  ])('at the limit of %s, while other keys, other tenants and resent commands still enter', (_, limits, expected) => {
    const { backlog, add, fill, measure } = crowded(limits)
    measure(100, 100, 100)
    expect(fill()).toBe(expected)
    for (const arrival of [{ key: 'other' }, { tenant: 'other' }, { again: true }]) add('enters', arrival)
    expect(backlog.room.size).toBe(expected + 3)
  })

  it.each<[string, (backlog: Backlog) => void]>([
    ['a minute has passed', () => vi.advanceTimersByTime(60_001)],
    [
      'a minute has passed since slow small batches, and one batch has followed',
      ({ admission }) => {
        for (let batch = 0; batch < 8; batch++) admission.recordBatch(1, 800)
        vi.advanceTimersByTime(60_001)
        admission.recordBatch(1, 1)
      },
    ],
    ['small batches have been faster', ({ admission }) => Array.from({ length: 8 }, () => admission.recordBatch(1, 0.1))],
  ])('but not because of slow batches, after %s', (_, after) => {
    const { backlog, fill, measure } = crowded()
    measure(100, 100, 100)
    after(backlog)
    expect(fill()).toBe(Number.POSITIVE_INFINITY)
  })

  it('but not because single commands have followed a stall', () => {
    const { backlog, fill } = crowded({ batchCommandsMax: 512 })
    backlog.admission.recordBatch(300, 2_000)
    for (let batch = 0; batch < 20; batch++) backlog.admission.recordBatch(1, 3)
    expect(fill()).toBe(Number.POSITIVE_INFINITY)
  })

  it.each([
    [0, Number.POSITIVE_INFINITY],
    [1_000_000, 9_087],
  ])('later by a process that is still warming up: %i earlier commands', (decided, expected) => {
    const { backlog, fill, measure } = crowded()
    backlog.admission.decided = decided
    measure(2.2, 2.2, 2.2)
    expect(fill()).toBe(expected)
  })

  it('only beyond 15,000 waiting callers with the default limits', () => {
    const { backlog, add } = crowded({ batchCommandsMax: 512 })
    for (let buyer = 0; buyer < 15_000; buyer++) add(`buyer-${buyer}`, { tenant: `buyer-${buyer}` })
    expect([backlog.admission.callers, backlog.takeToPersist()]).toEqual([15_004, []])
  })
})
