/** Tests a handler that leaves its transaction idle for longer than the database's `idleTimeoutMs`. */
import { expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { postgres } from '../databases/postgres/database.ts'
import { accept, command, defineApp } from '../entries/index.ts'
import { pause } from '../std/async/backoff.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'

const missing = serverMissing('postgres')

it.skipIf(missing !== null)(
  `a handler that exceeds idleTimeoutMs but not its own timeout commits at the first attempt${missing === null ? '' : ` (skipped: ${missing})`}`,
  async () => {
    const shop = postgres('shop', { url: await newDatabase('postgres'), idleTimeoutMs: 100 })
    const participant = await shop.connect()
    await participant.migrate()
    await participant.close()
    let attempts = 0
    const report = command('report', {
      input: z.object({}),
      key: () => 'report',
      databases: { shop },
      timeoutMs: 20_000,
      async run() {
        attempts += 1
        await pause(400)
        return accept()
      },
    })
    const app = defineApp({ name: 'patient', commands: [report] })
    onTestFinished(() => app.stop())
    await app.start()
    expect(await app.submit(report, {})).toMatchObject({ status: 'committed' })
    expect(attempts).toBe(1)
  },
)
