/** Tests that a stop has one deadline, that its handovers begin at the signal, and that it reports what it has given up. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { describe, expect, test } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { type Node, post } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { onFinished, poll } from '../support/concurrent.ts'
import { createSite, logOf, ownersSeenBy, warningsOf } from './stopping-nodes.ts'

const missing = serverMissing('postgres')
const timeoutMs = 6_000
/** The bound allows for a busy machine. Waits that add up would take at least half of the timeout longer. */
const stopMsMax = timeoutMs + 1_500
const hurried = { HEADRACE_STOP_TIMEOUT_MS: String(timeoutMs) }
const patient = { HEADRACE_STOP_TIMEOUT_MS: '120000' }

async function expectInTime(stop: () => Promise<unknown>): Promise<void> {
  const startedAt = performance.now()
  await stop()
  expect(performance.now() - startedAt).toBeLessThan(stopMsMax)
}

const isGraceful = (node: Node): boolean | undefined => logOf(node).find(({ event }) => event === 'stopped')?.graceful

describe.skipIf(missing !== null)(`a stop${skipSuffix(missing)}`, () => {
  test.for([
    { home: 'SQLite', partitions: '1', edges: '1', blocks: false, warning: 'A batch did not finish' },
    { home: 'SQLite', partitions: '1', edges: '2', blocks: true, warning: 'The owner did not stop in time and was killed' },
    { home: 'PostgreSQL', partitions: '1', edges: '1', blocks: false, warning: 'A batch did not finish' },
    { home: 'PostgreSQL', partitions: '2', edges: '2', blocks: false, warning: 'A batch did not finish' },
    { home: 'SQLite', partitions: '2', edges: '1', blocks: true, warning: 'did not stop in time and was killed' },
  ] as const)(
    'ends in time although a handler hangs: $home, $partitions partitions, $edges edges, blocked event loop $blocks',
    async ({ home, partitions, edges, blocks, warning }) => {
      const site = await createSite(home, { ...hurried, PARTITIONS: partitions })
      const node = await site.start('a', ['--edges', edges])
      await site.hang(node.url, blocks)
      await expectInTime(() => node.stop())
      expect(warningsOf(node).join('\n')).toContain(warning)
      expect([isGraceful(node), (await node.ended).code]).toEqual([false, 0])
    },
  )

  test.for(['1', '2'])('ends in time although the database does not respond, with %s partitions', async (partitions) => {
    const site = await createSite('PostgreSQL', { ...hurried, PARTITIONS: partitions })
    const node = await site.start('a')
    await site.hang(node.url)
    site.proxy?.hold()
    await expectInTime(() => node.stop())
    expect(isGraceful(node)).toBe(false)
  })

  test.for(['plugin', 'object'])('of a program with the app as %s ends in time although nothing responds', async (kind) => {
    const site = await createSite('PostgreSQL', { ...hurried, PARTITIONS: '2' })
    const child = spawn(process.execPath, [fileURLToPath(new URL('stopping-server.mjs', import.meta.url)), kind], {
      env: { ...process.env, ...site.environment },
      stdio: ['ignore', 'pipe', 'inherit'],
    })
    onFinished(() => void child.kill('SIGKILL'))
    const { status } = await site.hang(String(await once(child.stdout, 'data')).trim())
    site.proxy?.hold()
    child.kill()
    await expectInTime(() => once(child, 'exit'))
    expect([child.exitCode, await status]).toEqual([0, expect.toBeOneOf([503, 'no response'])])
  })

  test.for(['1', '2'])('hands over at the signal, and accepts commands during the drain delay, with %s partitions', async (partitions) => {
    const site = await createSite('PostgreSQL', { ...patient, PARTITIONS: partitions })
    const a = await site.start('a', ['--drain-delay-ms', '300000'])
    const b = await site.start('b')
    await poll(() => ownersSeenBy(b)).toEqual(partitions === '1' ? ['a'] : ['a', 'b'])
    a.child.kill()
    await poll(() => ownersSeenBy(b)).toEqual(partitions === '1' ? ['b'] : ['b', 'b'])
    expect((await post(a.url, 'touch', 'id', { key: 'a' })).status).toBe(200)
    // A node that still accepts commands is the owner of last resort.
    await b.stop()
    if (partitions === '2') expect(b.output()).toContain("over to 'a'")
    expect([isGraceful(b), (await post(a.url, 'touch', 'later', { key: 'a' })).status]).toEqual([true, 200])
  })

  test('names the partitions for which no other node was ready in time', async () => {
    const site = await createSite('PostgreSQL', { ...hurried, PARTITIONS: '4' })
    const [a, b] = [await site.start('a'), await site.start('b')]
    await poll(() => ownersSeenBy(b)).toEqual(['a', 'a', 'b', 'b'])
    writeFileSync(site.slowFile, '')
    await expectInTime(() => a.stop())
    expect(warningsOf(a)).toContainEqual(expect.stringMatching(/^Partitions \d\D+\d: No other node was ready to take over/))
    expect(isGraceful(a)).toBe(false)
  })
})
