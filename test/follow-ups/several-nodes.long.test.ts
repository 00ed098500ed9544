/** Tests follow-ups on two nodes that share a home in PostgreSQL. */
import { describe, expect, test } from 'vitest'
import { get, type Node, post } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { poll } from '../support/concurrent.ts'
import { appliedJobs, deadLettersOf, handOver, isRunning, type Job, ownerName, performersOf, sendJobs } from './nodes.ts'
import { layoutMissing, World } from './world.ts'

const missing = layoutMissing('PostgreSQL')

/** Starts the owner 'a' and the standby 'b'. */
async function startTwo(environmentOfB = {}): Promise<{ readonly world: World; readonly a: Node; readonly b: Node }> {
  // A handover waits for a running call for most of this time.
  const world = await World.create('jobs', 'PostgreSQL', { HEADRACE_STOP_TIMEOUT_MS: '3000' })
  const a = await world.startNode('a')
  const b = await world.startNode('b', environmentOfB)
  await poll(() => ownerName(b)).toBe('a')
  return { world, a, b }
}

describe.skipIf(missing !== null)(`with two nodes${skipSuffix(missing)}`, () => {
  test('timers and a running call survive two handovers and a failover, and a former owner stops calling', async () => {
    const { world, a, b } = await startTwo()
    const callMayEnd = Promise.withResolvers<object>()
    world.respond = () => callMayEnd.promise
    const changes = [
      { owner: a, change: () => handOver(b, 'a', 'b') },
      { owner: b, change: () => handOver(a, 'b', 'a') },
      { owner: a, change: () => a.stop('SIGKILL') },
    ]
    await sendJobs(b, { command: 'job.call', name: 'call' })
    for (const [index, { owner, change }] of changes.entries()) {
      await poll(() => world.calls).toHaveLength(index + 1)
      const pid = world.calls[index]?.pid as number
      expect(performersOf(owner)).toContain(pid)
      await sendJobs(b, { command: 'job.note', name: `timer ${index}`, afterMs: 1_500 })
      await change()
      await poll(() => isRunning(pid)).toBe(false)
    }
    callMayEnd.resolve({})
    await poll(async () => (await appliedJobs(world)).sort()).toEqual(['call', 'timer 0', 'timer 1', 'timer 2'])
    expect(world.calls).toMatchObject(Array.from({ length: 4 }, () => ({ key: world.calls[0]?.key, attempt: 1 })))
    expect(await deadLettersOf(b)).toEqual([])
  })

  test('the owner and the standby both respond to an internal command as to an unknown one', async () => {
    const { world, a, b } = await startTwo()
    await sendJobs(b, { command: 'job.note', name: 'note' }, { command: 'job.call', name: 'call' })
    await poll(() => appliedJobs(world)).toEqual(['note', 'call'])
    const applied = (await world.steps()).filter(({ kind }) => kind !== 'sent')
    const responsesOf = async ({ url }: Node, command: string, id: string): Promise<unknown> => {
      const bulk = await fetch(`${url}/commands/${command}`, {
        method: 'POST',
        headers: { 'content-type': 'application/x-ndjson' },
        body: `${JSON.stringify({ id, input: { name: 'forged' } })}\n`,
      })
      const responses = [
        { status: bulk.status, body: (await bulk.json()) as Record<string, unknown> },
        await post(url, command, 'forged', { name: 'forged' }),
        await post(url, command, id, { name: command.slice('job.'.length) }),
        await get(`${url}/outcomes/${command}/${encodeURIComponent(id)}`),
      ]
      return responses.map(({ status, body }) => [status, body['code']])
    }
    for (const node of [a, b])
      for (const { kind, id } of [...applied, { kind: 'job.unknown', id: 'id' }])
        expect(await responsesOf(node, kind, id), kind).toEqual(Array.from({ length: 4 }, () => [404, 'command-unknown']))
    expect(await appliedJobs(world)).toEqual(['note', 'call'])
  })

  test('follow-ups that an older version does not know wait for the newer version, which applies them in order', async () => {
    const { world, a, b } = await startTwo({ VERSION: 'old' })
    // Only the new version can send these follow-ups. It cannot apply them yet, because the handover precedes their time.
    const afterMs = 10_000
    const notes = Array.from({ length: 50 }, (_, index): Job => ({ command: 'job.new-note', name: `new ${index}`, afterMs }))
    await sendJobs(a, ...notes, { command: 'job.new-call', name: 'call', afterMs }, { command: 'job.note', name: 'known', afterMs })
    await handOver(b, 'a', 'b')
    await poll(() => appliedJobs(world)).toEqual(['known'])
    expect(world.calls).toEqual([])

    await handOver(a, 'b', 'a')
    await poll(async () => (await appliedJobs(world)).filter((name) => name !== 'call')).toEqual([
      'known',
      ...notes.map(({ name }) => name),
    ])
    await poll(() => appliedJobs(world)).toContain('call')
    expect(world.calls).toHaveLength(1)
    expect(await deadLettersOf(a)).toEqual([])
  })
})
