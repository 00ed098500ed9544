/** Tests the process in which `headrace start` calls `perform`. Every call in `jobs.mjs` has one attempt only. */
import { describe, expect, test } from 'vitest'
import { skipSuffix } from '../crash/disk.ts'
import { partsOf } from '../process/processes.ts'
import { afterTest } from '../support/apps.ts'
import { poll } from '../support/concurrent.ts'
import { appliedJobs, deadLettersOf, isRunning, type Job, ownersOf, performersOf, sendJobs } from './nodes.ts'
import { layoutMissing, World } from './world.ts'

const missing = layoutMissing('PostgreSQL')
const call = (name: string): Job => ({ command: 'job.call', name })
const never = (): Promise<never> => Promise.withResolvers<never>().promise

describe('under headrace start', () => {
  test('perform runs in a child of the owner, and its queries see the commit that sent it', async () => {
    const world = await World.create('jobs', 'one SQLite file')
    const node = await world.startNode()
    await sendJobs(node, call('a'))
    await poll(() => appliedJobs(world)).toEqual(['a'])
    expect(world.calls).toMatchObject([{ pid: performersOf(node)[0], queried: 1 }])
  })

  test.skipIf(missing !== null)(`a partition starts its performer only for a call${skipSuffix(missing)}`, async () => {
    const world = await World.create('jobs', 'PostgreSQL', { PARTITIONS: '2' })
    const node = await world.startNode()
    const partitions = () => ownersOf(node).flatMap((agent) => partsOf(agent, 'owner'))
    const performers = () => partitions().flatMap((owner) => partsOf(owner, 'performer'))
    await sendJobs(node, { command: 'job.note', name: 'note' })
    expect(performers()).toEqual([])
    await sendJobs(node, call('a'))
    await poll(() => world.calls).toHaveLength(1)
    expect(performers()).toEqual([world.calls[0]?.pid])
  })

  /** Only a fault that must run into the timeout uses the command with the short timeout. */
  const faults = [
    { fault: 'loop', command: 'job.short-call', code: 'perform-died' },
    { fault: 'exit', command: 'job.call', code: 'perform-died' },
    { fault: 'never settle', command: 'job.short-call', code: 'handler-timeout' },
    { fault: 'throw asynchronously', command: 'job.call', code: 'perform-died' },
    { fault: 'fill the memory', command: 'job.call', code: 'perform-died' },
  ] as const

  test.for(faults)(
    'a faulty perform becomes a dead letter, and harms no command and no other call: $fault',
    async ({ fault, command, code }) => {
      const world = await World.create('jobs', 'one SQLite file')
      const node = await world.startNode('node', { NODE_OPTIONS: '--max-old-space-size=128' })
      const owners = ownersOf(node)
      const others = ['a', 'b', 'c']
      const othersMayEnd = Promise.withResolvers<object>()
      world.respond = () => othersMayEnd.promise
      await sendJobs(node, ...others.map(call))
      await poll(() => world.calls).toHaveLength(others.length)
      await sendJobs(node, { command, name: 'faulty', fault })
      await sendJobs(node, { command: 'job.note', name: 'meanwhile' })
      await poll(() => appliedJobs(world)).toEqual(['meanwhile'])
      // The other calls keep running until the fault has ended their process, or until the faulty call has timed out.
      await poll(async () => world.calls.length > others.length || (await deadLettersOf(node))?.length === 1).toBe(true)
      othersMayEnd.resolve({})

      await poll(async () => (await appliedJobs(world)).sort()).toEqual([...others, 'meanwhile'])
      await poll(() => deadLettersOf(node)).toMatchObject([{ input: { name: 'faulty' }, code, attempts: 1 }])
      await sendJobs(node, call('later'))
      await poll(() => appliedJobs(world)).toContain('later')
      expect(world.calls.filter(({ attempt }) => attempt !== 1)).toEqual([])
      expect(ownersOf(node)).toEqual(owners)
    },
  )

  test('a call loses no attempt to a fault that an earlier call has left in the process', async () => {
    const world = await World.create('jobs', 'one SQLite file')
    const node = await world.startNode()
    world.respond = ({ subject }) => (world.callsOf(subject).length === 1 ? never() : { fault: 'exit later' })
    await sendJobs(node, call('a'), call('b'))
    await poll(() => world.calls).toHaveLength(2)
    process.kill(world.calls[0]?.pid as number, 'SIGKILL')
    await poll(async () => [(await appliedJobs(world)).sort(), await deadLettersOf(node)]).toEqual([['a', 'b'], []])
  })

  test('after a performer has died, the hanging calls of one command do not hold up the calls of another', async () => {
    const world = await World.create('jobs', 'one SQLite file')
    const node = await world.startNode()
    world.respond = ({ subject }) => (subject === 'hangs' || world.callsOf(subject).length === 1 ? never() : {})
    await sendJobs(node, call('hangs'), { command: 'job.new-call', name: 'other' })
    await poll(() => world.calls).toHaveLength(2)
    process.kill(world.calls[0]?.pid as number, 'SIGKILL')
    await poll(() => appliedJobs(world)).toEqual(['other'])
    expect(await deadLettersOf(node)).toEqual([])
  })

  test('the calls that are repeated after a performer has died keep the rate', async () => {
    const world = await World.create('jobs', 'one SQLite file')
    const node = await world.startNode()
    const names = [...'abcdefgh']
    const repeatedAt: number[] = []
    world.respond = ({ subject }) => (world.callsOf(subject).length === 1 ? never() : { count: repeatedAt.push(performance.now()) })
    await sendJobs(node, ...names.map((name): Job => ({ command: 'job.paced-call', name })))
    await poll(() => world.calls).toHaveLength(names.length)
    process.kill(world.calls[0]?.pid as number, 'SIGKILL')
    await poll(() => appliedJobs(world)).toHaveLength(names.length)
    expect((repeatedAt.at(-1) as number) - (repeatedAt[1] as number)).toBeGreaterThan(2_000)
  })

  test('a follow-up whose schema ends the owner when it is due becomes a dead letter', async () => {
    const world = await World.create('jobs', 'one SQLite file')
    const node = await world.startNode('node', { FATAL_INPUT: 'faulty' })
    await sendJobs(node, ...['faulty', 'good'].map((name): Job => ({ command: 'job.note', name, afterMs: 100 })))
    await poll(() => deadLettersOf(node), { timeout: 150_000 }).toMatchObject([{ code: 'handler-died' }])
    await poll(() => appliedJobs(world)).toEqual(['good'])
  })

  const ends = [
    { end: 'its owner is killed', part: 'owner', signal: 'SIGKILL' },
    { end: 'the node is stopped', part: 'node', signal: 'SIGTERM' },
    { end: 'the node is killed', part: 'node', signal: 'SIGKILL' },
  ] as const

  test.for(ends)('a performer in an endless loop ends when $end, and the next owner repeats the call', async ({ part, signal }) => {
    const world = await World.create('jobs', 'one SQLite file')
    const node = await world.startNode()
    world.respond = () => ({ fault: 'loop' })
    await sendJobs(node, call('a'))
    await poll(() => world.calls).not.toEqual([])
    // A command takes long enough for the response to reach the performer.
    await sendJobs(node, { command: 'job.note', name: 'meanwhile' })
    await poll(() => appliedJobs(world)).toContain('meanwhile')
    const performers = performersOf(node)
    afterTest(() => performers.filter(isRunning).map((pid) => process.kill(pid, 'SIGKILL')))
    world.respond = () => ({})

    if (part === 'owner') process.kill(ownersOf(node)[0] as number, signal)
    else expect(await node.stop(signal)).toMatchObject(signal === 'SIGTERM' ? { code: 0 } : { signal })
    await poll(() => performers.filter(isRunning)).toEqual([])
    if (part === 'node') await world.startNode()
    await poll(() => appliedJobs(world)).toEqual(['meanwhile', 'a'])
    expect(new Set(world.calls.map(({ key, attempt }) => `${key} ${attempt}`)).size).toBe(1)
  })

  test('a follow-up whose run ends the owner becomes a dead letter, and the follow-ups around it are applied once', async () => {
    const world = await World.create('jobs', 'one SQLite file')
    const node = await world.startNode()
    const callMayEnd = Promise.withResolvers<object>()
    world.respond = () => callMayEnd.promise
    await sendJobs(node, call('running'))
    await poll(() => world.calls).not.toEqual([])
    const note = (name: string): Job => ({ command: 'job.note', name })
    await sendJobs(node, note('a'), note('b'), { ...note('faulty'), fault: 'exit' }, note('c'), note('d'))
    await poll(() => deadLettersOf(node), { timeout: 150_000 }).toContainEqual(expect.objectContaining({ code: 'handler-died' }))
    callMayEnd.resolve({})
    await poll(async () => [await appliedJobs(world), await deadLettersOf(node)]).toMatchObject([
      ['a', 'b', 'c', 'd', 'running'],
      [{ input: { name: 'faulty' } }],
    ])
  })
})
