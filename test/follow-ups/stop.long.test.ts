/** Tests what a stop, a drain and a handover do with the running calls of `perform`. */
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import { pause } from '../../src/std/async/backoff.ts'
import type { Node } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { poll } from '../support/concurrent.ts'
import { appliedJobs, isRunning, ownerName, ownersOf, sendJobs } from './nodes.ts'
import { layoutMissing, World } from './world.ts'

const missing = layoutMissing('PostgreSQL')
const patient = { HEADRACE_STOP_TIMEOUT_MS: '120000' }
/** Long enough for a node that did not wait to have left. */
const callMs = 2_000

/** Starts a call, and returns the function that lets the service respond. */
async function startCall(world: World, node: Node): Promise<() => void> {
  const response = Promise.withResolvers<object>()
  world.respond = ({ subject }) => (subject === 'call' ? response.promise : {})
  await sendJobs(node, { command: 'job.call', name: 'call' })
  await poll(() => world.calls).toHaveLength(1)
  return () => response.resolve({})
}

test('a stop waits for a running call, which is not repeated', async () => {
  const world = await World.create('jobs', 'one SQLite file')
  const node = await world.startNode('node', patient)
  const respond = await startCall(world, node)
  const stopped = node.stop('SIGTERM')
  await pause(callMs)
  respond()
  expect(await stopped).toMatchObject({ code: 0 })
  await world.startNode()
  await poll(() => appliedJobs(world)).toEqual(['call'])
  expect(world.calls).toHaveLength(1)
})

describe.skipIf(missing !== null)(`commands go on, and a running call is not repeated${skipSuffix(missing)}`, () => {
  const drain = (node: Node, action = 'drain') => fetchAdmin(`${node.url}/admin/nodes/a/${action}`, { method: 'POST' })
  const cases = [
    { when: 'the owner stops', leave: (a: Node) => a.stop('SIGTERM'), partitions: '1' },
    { when: 'the owner drains', leave: drain, partitions: '1' },
    { when: 'a node with partitions stops', leave: (a: Node) => a.stop('SIGTERM'), partitions: '2' },
  ]
  test.for(cases)('when $when', async ({ leave, partitions }) => {
    const world = await World.create('jobs', 'PostgreSQL', { ...patient, PARTITIONS: partitions })
    const a = await world.startNode('a')
    const respond = await startCall(world, a)
    const b = await world.startNode('b')
    const left = leave(a)
    await pause(callMs)
    await sendJobs(b, { command: 'job.note', name: 'meanwhile' })
    await poll(() => appliedJobs(world)).toEqual(['meanwhile'])
    respond()
    await left
    if (partitions === '1') await poll(() => ownerName(b)).toBe('b')
    await sendJobs(b, { command: 'job.call', name: 'later' })
    await poll(async () => (await appliedJobs(world)).sort()).toEqual(['call', 'later', 'meanwhile'])
    expect(world.callsOf('call')).toHaveLength(1)
  })

  test('when a newer node asks to take over and then leaves, calls start again', async () => {
    const world = await World.create('jobs', 'PostgreSQL', patient)
    const a = await world.startNode('a', { VERSION: 'old' })
    await startCall(world, a)
    const b = await world.startNode('b')
    await pause(callMs)
    await b.stop('SIGTERM')
    await sendJobs(a, { command: 'job.call', name: 'later' })
    await poll(() => appliedJobs(world)).toEqual(['later'])
    expect(world.callsOf('call')).toHaveLength(1)
  })

  test('when a drain is called off, calls start again', async () => {
    const world = await World.create('jobs', 'PostgreSQL', patient)
    const a = await world.startNode('a')
    await startCall(world, a)
    await world.startNode('b')
    await poll(async () => (await drain(a)).ok).toBe(true)
    await pause(callMs)
    await sendJobs(a, { command: 'job.call', name: 'later' })
    await drain(a, 'resume')
    await poll(() => appliedJobs(world)).toEqual(['later'])
    expect([await ownerName(a), world.callsOf('call').length]).toEqual(['a', 1])
  })
})

test.for(['the time of a stop is up', 'its owner is killed'])('signal aborts before the performer ends, when %s', async (end) => {
  const world = await World.create('jobs', 'one SQLite file')
  const file = join(world.dataDir, 'aborted')
  const node = await world.startNode('node', { HEADRACE_STOP_TIMEOUT_MS: '5000', ABORT_FILE: file })
  await startCall(world, node)
  if (end === 'its owner is killed') process.kill(ownersOf(node)[0] as number, 'SIGKILL')
  else await node.stop('SIGTERM')
  await poll(() => existsSync(file) && readFileSync(file, 'utf8')).toBe('stopping')
})

test('a call that ignores its timeout keeps its slot until its process has been replaced', async () => {
  const world = await World.create('jobs', 'one SQLite file')
  const node = await world.startNode()
  const overlaps: boolean[] = []
  world.respond = ({ subject }) => {
    if (subject === 'hangs') return { fault: 'never settle' }
    overlaps.push(isRunning(world.calls[0]?.pid as number))
    return {}
  }
  await sendJobs(node, ...['hangs', 'next'].map((name) => ({ command: 'job.single-call' as const, name })))
  await poll(() => appliedJobs(world)).toEqual(['next'])
  expect(overlaps).toEqual([false])
})
