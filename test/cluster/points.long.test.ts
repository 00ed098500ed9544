/** Repeatedly kills the owner processes of nodes at named crash points, while the ownership of home moves from node to node. */
import { expect, it, onTestFinished } from 'vitest'
import { ownerCrashPointNames } from '../../src/std/crash-point.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { Group } from './group.ts'

const missing = serverMissing('postgres')

/** Each of two nodes has one crash point. The simulation kills owners at all other moments. */
const pairs = [ownerCrashPointNames.slice(0, 2), ownerCrashPointNames.slice(2)].map((names) => names.map((name) => `${name}:2`))

it.skipIf(missing !== null).each(pairs)(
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
