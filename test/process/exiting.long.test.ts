/**
 * Tests a parked command whose handler exits the process, when no supervisor monitors that process. Each restart knows
 * only what is stored in home, like a standby that takes over.
 */
import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { expect, test } from 'vitest'
import { createDatabase } from '../support/cluster/harness.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { temporaryFolder } from '../support/apps.ts'

const program = fileURLToPath(new URL('exiting.mjs', import.meta.url))

function run(env: NodeJS.ProcessEnv): Promise<{ readonly code: unknown; readonly stdout: string }> {
  return new Promise((resolve) => {
    execFile(process.execPath, [program], { env: { ...process.env, ...env }, timeout: 60_000 }, (error, stdout) =>
      resolve({ code: error === null ? 0 : error.code, stdout }),
    )
  })
}

for (const engine of ['sqlite', 'postgres'] as const) {
  const missing = engine === 'postgres' ? serverMissing(engine) : null
  const name = `a parked command that exits becomes a dead letter, and the others commit, on ${engine}${skipSuffix(missing)}`
  test.skipIf(missing !== null)(name, { timeout: 180_000 }, async () => {
    const env = { NOTES_DIR: temporaryFolder(), NOTES_URL: engine === 'postgres' ? await createDatabase() : '' }
    let ended = await run({ ...env, NOTES_FIRST: 'yes' })
    // The command makes the process exit four times: twice as part of a batch, and then once in each of its two attempts alone.
    for (let deaths = 1; ended.code === 7 && deaths <= 4; deaths++) ended = await run(env)
    expect(ended.code).toBe(0)
    expect(JSON.parse(ended.stdout)).toEqual({
      letters: [
        ['throw', 'handler-failed'],
        ['exit', 'handler-died'],
      ],
      others: ['committed', 'committed'],
    })
  })
}
