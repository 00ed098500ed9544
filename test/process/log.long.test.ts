/** Reads the log of nodes with partitions as an operator would. No line may ask for an action that is not needed. */
import { rmSync, writeFileSync } from 'node:fs'
import { describe, expect, test } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { get, type Node } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { poll } from '../support/concurrent.ts'
import { partsOf } from './processes.ts'
import { createSite, logOf, ownersSeenBy, warningsOf } from './stopping-nodes.ts'

const missing = serverMissing('postgres')
const settings = { PARTITIONS: '2', HEADRACE_STOP_TIMEOUT_MS: '120000' }
/** A partition without an owner counts as a problem after 5 seconds, and the problem is logged after 5 more. */
const problemLoggedMs = 11_000

const agentOf = ({ child }: Node): number => partsOf(child.pid as number, 'owner')[0] as number
const messagesOf = (node: Node): string[] => logOf(node).map(({ msg = '' }) => msg.replace(/partition \d/, 'partition N'))

describe.skipIf(missing !== null)(`the log${skipSuffix(missing)}`, () => {
  test('of a start and a rolling restart has no warning, and a takeover is reported once', async () => {
    const site = await createSite('PostgreSQL', settings)
    const [a, b] = [await site.start('a'), await site.start('b')]
    await poll(() => ownersSeenBy(b)).toEqual(['a', 'b'])
    await a.stop()
    expect(await ownersSeenBy(b)).toEqual(['b', 'b'])
    const c = await site.start('c')
    await poll(() => ownersSeenBy(b)).toEqual(['b', 'c'])
    expect([a, b, c].flatMap(warningsOf)).toEqual([])
    expect(logOf(a).at(-1)).toMatchObject({ event: 'stopped', graceful: true })
    expect(messagesOf(a)).toContain("This node, 'a', has handed partition N over to 'b'.")
    expect(messagesOf(b)).toContain("This node, 'b', now owns partition N. The previous owner was 'a'.")

    await c.stop('SIGKILL')
    await poll(() => ownersSeenBy(b)).toEqual(['b', 'b'])
    expect(warningsOf(b).filter((message) => !message.includes("No heartbeat from 'c'"))).toEqual([
      expect.stringMatching(/^This node, 'b', now owns partition \d\. The previous owner, 'c', has failed or does not respond\.$/),
    ])
    const d = await site.start('d', ['--port', new URL(c.url).port])
    for (const { url } of [b, d])
      await poll(async () => (await get(`${url}/admin/nodes`)).body['nodes']).toMatchObject([{ name: 'b' }, { name: 'd' }])
  })

  test('calls a killed agent by its name, and has no stack of the processes that it leaves behind', async () => {
    const site = await createSite('PostgreSQL', settings)
    const a = await site.start('a')
    const first = agentOf(a)
    process.kill(first, 'SIGKILL')
    await poll(() => warningsOf(a)).toEqual(['The agent was terminated by SIGKILL. It is being restarted.'])
    // A process that has only just been started sends its first message to a parent that is gone.
    await poll(() => partsOf(agentOf(a), 'owner').length, { interval: 1 }).toBeGreaterThan(0)
    process.kill(agentOf(a), 'SIGKILL')
    await poll(() => warningsOf(a)).toHaveLength(2)
    await poll(() => ownersSeenBy(a)).toEqual(['a', 'a'])
    expect((await a.stop()).stderr).toBe('')
  })

  test('reports no problem while the next owner of a partition loads the app', async () => {
    const site = await createSite('PostgreSQL', settings)
    const [a, b] = [await site.start('a'), await site.start('b')]
    await poll(() => ownersSeenBy(b)).toEqual(['a', 'b'])
    writeFileSync(site.slowFile, '')
    await a.stop('SIGKILL')
    await pause(problemLoggedMs)
    rmSync(site.slowFile)
    await poll(() => ownersSeenBy(b)).toEqual(['b', 'b'])
    expect(warningsOf(b).filter((message) => message.includes('(partitions)'))).toEqual([])
  })
})
