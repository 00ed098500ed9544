/** Tests a node that holds back commands that the owner does not know yet, together with later commands of the same key. */
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../test/crash/disk.ts'
import { afterTest, codeOf, temporaryFolder } from '../../test/support/apps.ts'
import { postgres } from '../databases/postgres/database.ts'
import { accept, type App, command, defineApp } from '../entries/index.ts'
import type { CommandAddress, QueryLoader } from '../link/contract.ts'
import { sqliteQueue } from '../components/queue/sqlite/engine.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { newNodeIdentity } from './node-identity.ts'
import { createDatabase, startApp } from '../../test/support/cluster/harness.ts'
import { openApp, type RunningApp } from './open-app.ts'
import { version } from '../process/package-info.ts'

const missing = serverMissing('postgres')
describe.skipIf(missing !== null)(`a node that holds back commands${skipSuffix(missing)}`, () => {
  /**
   * Starts an owner that does not know the command 'early', and a second node that waits for an owner that knows it.
   * For each validated input, `checks` records the input's `n` and the message numbers that the validation tracker was
   * given.
   */
  async function holding(): Promise<{ owner: App; node: RunningApp; checks: unknown[]; send(name: string, n: number): CommandAddress }> {
    const counters = postgres('counters', { url: await createDatabase() })
    let declared: readonly number[] = []
    const checks: unknown[] = []
    const make = (name: string) =>
      command(name, {
        input: z.object({ n: z.number() }),
        key: ({ n }) => {
          checks.push([n, ...declared])
          return 'k'
        },
        databases: { counters },
        run: async () => accept(),
      })
    const [known, early] = [make('known'), make('early')]
    const owner = await startApp({ app: defineApp({ name: 'held', commands: [known], nodeName: 'a' }) })
    const queue = sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') })
    // Close the queue, so that the second node cannot become the owner.
    await queue.close()
    const node = await openApp({
      definition: defineApp({ name: 'held', commands: [known, early], nodeName: 'b', queue, queuePartitions: 1, stopTimeoutMs: 1 })
        .definition,
      dataDir: temporaryFolder(),
      leaveQueue: false,
      previousOwner: null,
      nodeIdentity: newNodeIdentity(),
      version,
      services: {},
      identify: async () => ({ tenant: 'default', caller: '' }),
      openLoader: async () => ({}) as QueryLoader,
      watch: null,
      links: { watch: { validationStarted: (_client, numbers) => (declared = numbers), validationEnded: () => (declared = []) } },
    })
    afterTest(() => node.stop())
    const send = (name: string, n: number): CommandAddress => {
      const caller = { settled: () => {}, kept: () => {}, refused: () => {}, sent: [1, n] as const }
      const address = { command: name, tenant: 'default', id: String(n) }
      const flags = { patient: false, prompt: false, again: false, suspect: false }
      node.take({ ...address, ...flags, caller: '', input: JSON.stringify({ n }) }, caller)
      return address
    }
    return { owner: owner.app, node, checks, send }
  }

  it('reports each command whose input it validates to the validation tracker', async () => {
    const { checks, send } = await holding()
    send('early', 1)
    send('known', 2)
    expect(checks).toEqual([
      [1, 1],
      [2, 2],
    ])
  })

  it('reports those commands as pending instead of unknown, and so does the owner', async () => {
    const { owner, node, send } = await holding()
    const states = (address: CommandAddress) => Promise.all([owner.link, node].map(async (link) => (await link.outcome(address)).state))
    await expect.poll(() => states({ command: 'known', tenant: 'default', id: '0' })).toEqual(['unknown', 'unknown'])
    send('early', 1)
    const address = send('known', 2)
    expect(await codeOf(node.awaitOutcome(address, AbortSignal.timeout(500)))).toBe('wait-aborted')
    expect(await states(address)).toEqual(['pending', 'pending'])
  })
})
