/** Checks that this build honours the reserved ids, the failed calls of `perform` and the stamps that each release stored. */
import { cpSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import { headrace } from '../../cli/headrace.ts'
import { newFolder, rowsIn, tamper } from '../../support/home/sqlite/homes.ts'
import { newDatabase } from '../../support/shared-servers.ts'
import { restoreClock, setClock } from '../clock.ts'
import { runSql } from '../dumps.ts'
import { describeOn } from '../parts/stored.ts'
import { makePrivate } from '../permissions.ts'
import { type Release, releasesSince } from '../releases.ts'
import { type Answers, retryAt } from './answers.ts'
import { billing } from './billing.ts'

const releases = releasesSince('0.5.0')

/** Copies a release's stored data into a new folder and a new database. */
async function load(release: Release, engine: 'sqlite' | 'postgres' | 'mariadb') {
  const folder = join(import.meta.dirname, '..', release, 'billing', engine)
  const dataDir = newFolder()
  cpSync(folder, dataDir, { recursive: true, filter: (path) => !/\.(?:sql|json)$/.test(path) })
  makePrivate(dataDir)
  const environment: Record<string, string> = { HEADRACE_DATA_DIR: dataDir }
  if (engine !== 'sqlite') {
    environment['DATABASE_URL'] = await newDatabase(engine)
    await runSql(environment['DATABASE_URL'], readFileSync(join(folder, 'dump.sql'), 'utf8'))
  }
  const answers = JSON.parse(readFileSync(join(folder, 'answers.json'), 'utf8')) as Answers
  return { dataDir, environment, ...answers }
}

for (const engine of ['sqlite', 'postgres', 'mariadb'] as const)
  describeOn(engine === 'sqlite' ? [] : [engine], `an app on ${engine}`, () => {
    test.for(releases)('gives no id of %s again, runs the waiting onPerformFailed, and retries the failed call', async (release) => {
      const { environment, invoiceIds, performIds } = await load(release, engine)
      onTestFinished(restoreClock)
      setClock('2020-01-10T00:00:00Z')
      const calls: string[] = []
      const { app, issue, list } = billing(environment, ({ id, attempt }) => {
        calls.push(`${id} ${attempt}`)
        return 'paid'
      })
      onTestFinished(() => app.stop())
      await app.start()

      const issued = await app.submit(issue, { cents: 700 })
      expect(issued.status === 'committed' && issued.result).toBeGreaterThan(Math.max(...invoiceIds))

      const state = async () => ({ waiting: (await app.followUps.list()).followUps, charges: await app.query(list, {}) })
      const handled = `broken: ${performIds['broken']} perform-failed after 2 attempts: The card is broken.`
      const retried = { id: performIds['busy'], attempts: 1, retryAt, lastFailure: { message: 'The bank is busy.' } }
      await expect.poll(state).toMatchObject({ waiting: [retried], charges: [handled] })

      // The loaded data is a copy, so an operator must allow the calls.
      await app.followUps.allowPerform()
      setClock('2020-02-01T00:00:00Z')
      await expect.poll(state).toEqual({ waiting: [], charges: [handled, 'busy: paid'] })
      expect(calls).toEqual([`${performIds['busy']} 2`])
      expect(await app.deadLetters.list()).toEqual([])
    })
  })

describe.each(releases)('a home of %s whose tables were dropped', (release) => {
  test.for([
    ['its application_id', ''],
    ['its stamp file, if the user has set another application_id', 'pragma application_id = 7'],
  ] as const)('is recognised in SQLite by %s', async ([, sql]) => {
    const { dataDir, environment } = await load(release, 'sqlite')
    const tables = rowsIn(dataDir, 'billing', "select name from sqlite_schema where type = 'table' and name like 'headrace%'")
    tamper(dataDir, 'billing', [...tables.map((name) => `drop table ${name}`), sql].join(';'))
    const { app } = billing(environment)
    onTestFinished(() => app.stop())
    await expect(app.start()).rejects.toMatchObject({ code: 'tables-vanished' })
  })

  describeOn(['postgres'], 'in PostgreSQL', () => {
    test('is recognised by its stamp function', async () => {
      const { environment } = await load(release, 'postgres')
      // The stamp's comment has the function's OID, so that a restored dump counts as new. This database stands for the original.
      await runSql(
        environment['DATABASE_URL'] as string,
        `update pg_description set description = regexp_replace(description, '\\d+$', objoid::text)
           where objoid = 'headrace_stamp()'::regprocedure;
         drop schema headrace cascade`,
      )
      const migrated = await headrace(['migrate', join(import.meta.dirname, 'app.ts')], { environment })
      expect(migrated).toMatchObject({ code: 1, stdout: expect.stringContaining("has lost Headrace's tables") })
    })
  })
})
