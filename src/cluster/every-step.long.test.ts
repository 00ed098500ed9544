/** Tests a cluster node with a fault injected at every step of a command. The node is either stopped or loses its connection to home. */
import { describe, expect, test } from 'vitest'
import { skipSuffix } from '../../test/crash/disk.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { injectAtEveryStep, type Scenario } from '../../test/support/every-step.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { connectClient, countingApp, createDatabase, startApp } from '../../test/support/cluster/harness.ts'

const missing = serverMissing('postgres')

/** The error codes after which a command may or may not have been applied. */
const inDoubt: ReadonlySet<string> = new Set(['outcome-unknown', 'storage-failed'])

async function sceneOf(role: 'owns home' | 'is a standby'): Promise<Scenario> {
  const url = await createDatabase()
  const client = await connectClient(url)
  if (role === 'is a standby') await startApp(countingApp(url, { nodeName: 'other' }))
  let ids = 0
  return {
    port: Number(new URL(url).port),
    async open(port) {
      const nodeName = `node-${++ids}`
      const { app, add, count } = countingApp(Object.assign(new URL(url), { port: String(port) }).href, { nodeName })
      await app.start()
      const applied = new Map<string, Promise<boolean | null>>()
      return {
        async call() {
          const id = `id-${++ids}`
          const outcome = app.submit(add, { id }, { id })
          applied.set(
            id,
            outcome.then(
              ({ status }) => status === 'committed',
              (error: unknown) => (HeadraceError.is(error) && inDoubt.has(error.code) ? null : false),
            ),
          )
          expect((await outcome).status).toBe('committed')
          expect(await app.query(count, { id })).toBe(1)
        },
        close: () => app.stop(),
        async check() {
          for (const [id, acknowledged] of applied) {
            const { rows } = await client.query('select n::int from counter where id = $1', [id])
            expect(rows).toEqual(((await acknowledged) ?? rows.length > 0) ? [{ n: 1 }] : [])
          }
        },
      }
    },
  }
}

describe.skipIf(missing !== null)(`a node${skipSuffix(missing)}`, () => {
  const cases = (['owns home', 'is a standby'] as const).flatMap((role) =>
    (['close', 'cut'] as const).map((fault) => [role, fault] as const),
  )
  test.each(cases)('that %s survives the fault %s at every step', { timeout: 1_800_000 }, async (role, fault) => {
    await injectAtEveryStep(fault, await sceneOf(role))
  })
})
