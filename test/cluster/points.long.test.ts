/** Repeatedly kills the owner processes of nodes at named crash points, while the ownership of home moves from node to node. */
import { expect, it, onTestFinished } from 'vitest'
import { ownerCrashPointNames } from '../../src/std/crash-point.ts'
import { serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { sampled } from '../support/sample.ts'
import { Group } from './group.ts'

const missing = serverMissing('postgres')

/** The crash points inside a batch. An owner process is killed in its twentieth batch. */
const batchPoints = ['apply.before-load', 'apply.before-commit', 'commit.before-decision', 'commit.after-decision', 'acknowledge.before']
const points = [...batchPoints.map((name) => `${name}:20`), ...ownerCrashPointNames.map((name) => `${name}:2`)]
/**
 * Each crash point is used once on each of the two nodes. The offset pairs most crash points in a batch with a crash
 * point in a handover of home.
 */
const pairs = points.map((first, index) => [first, points[(index + batchPoints.length) % points.length] as string] as const)

it.skipIf(missing !== null).each(sampled(pairs, 1))(
  `every command is applied exactly once when two nodes crash at %s and %s${skipSuffix(missing)}`,
  { timeout: 180_000 },
  async (...deaths) => {
    const nodes = await Group.start({ environments: [...deaths.map((point) => ({ HEADRACE_CRASH_POINT: point })), {}] })
    onTestFinished(() => nodes.stop())
    await nodes.write(async () => {
      for (let changes = 0; changes < 6; changes++) {
        const { name } = await nodes.owner()
        // Another node may already have become the owner when this drain request arrives.
        await nodes.drain(name, true)
        await expect.poll(async () => (await nodes.owner()).name, { timeout: 20_000 }).not.toBe(name)
        await nodes.drain(name, false)
      }
    })
    expect(await nodes.faults()).toEqual([])
  },
)

it.skipIf(missing !== null)(
  `a node that crashes while handing over home remains the owner only until it has restarted${skipSuffix(missing)}`,
  { timeout: 60_000 },
  async () => {
    const nodes = await Group.start({ environments: [{ HEADRACE_CRASH_POINT: 'leave.before-commit:2' }, {}] })
    onTestFinished(() => nodes.stop())
    for (const [name, next] of [
      ['node-1', 'node-2'],
      ['node-2', 'node-1'],
      ['node-1', 'node-2'],
    ] as const) {
      await nodes.drain(name, true)
      await expect.poll(async () => (await nodes.owner()).name, { timeout: 20_000 }).toBe(next)
      await nodes.drain(name, false)
    }
  },
)
