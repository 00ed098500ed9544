/**
 * Tests the migration steps of every component's tables, on every engine, starting from the tables of each release. The
 * tables must be upgraded to the current schema, and an additional step must be applied exactly once.
 */
import { copyFileSync, existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { hasColumn, mysqlScript, selectVersion } from '../../../src/connections/mysql/migration-steps.ts'
import { postgresRecord, postgresScript } from '../../../src/connections/postgres/migration-steps.ts'
import { lacksSteps, sqliteScript, sqliteVersion, stepsSetUp, runSqliteSteps } from '../../../src/connections/sqlite/migration-steps.ts'
import { setUpFile } from '../../../src/connections/sqlite/file.ts'
import { createdTables, type Step, type Tables } from '../../../src/connections/migration-steps.ts'
import { sqlite } from '../../../src/entries/sqlite.ts'
import { openSqliteHome } from '../../../src/home/sqlite/start.ts'
import { homeTables, secondaryTables } from '../../../src/home/sqlite/tables.ts'
import { outboxTables } from '../../../src/connections/user-tables/inbox-outbox.ts'
import { newDatabase } from '../../support/shared-servers.ts'
import { runSql } from '../dumps.ts'
import { closedAtEnd, describeOn } from '../parts/stored.ts'
import { makePrivate } from '../permissions.ts'
import { type Release, releases, schemaOf } from '../releases.ts'
import { shapeInFile, shapeOnServer } from './shapes.ts'
import { type Engine, stored, storedIn, type Subjects } from './subjects.ts'

/**
 * Matches the permanent differences between tables that were upgraded from 0.1.0 and newly created tables:
 * - Headrace's own tables on database servers stay as 0.1.0 created them, because prepared branches lock these tables
 *   and 0.2.0 nodes access them by name.
 * - In SQLite, the default of the column `at` differs, but Headrace never uses that default.
 * - An upgraded queue has an extra column that records which topics still assign keys to partitions in the old way.
 */
const ofFirstRelease: Readonly<Record<Engine, RegExp>> = {
  postgres: /^headrace_epoch (?:deployment|part|epoch|index) |^headrace_decision verdict |^headrace_queue_meta first_format_topics /,
  mysql: /^headrace_epoch |^headrace_branch (?:ending|committed) |^headrace_meta value /,
  sqlite: /^headrace_branch at |^topic is_first_format /,
}

const pathOf = (release: Release, file: string): string => join(import.meta.dirname, '..', release, file)
const bare = (name: string): string => name.replace(/^.*\./, '')
const namesIn = ({ steps }: Tables): string[] =>
  steps.flatMap(({ sql }) => [...sql.matchAll(/create table (?:if not exists )?(\S+)/gi)].map(([, name = '']) => name))

function compared(shape: readonly string[], subjects: Subjects, engine: Engine, release: Release): string[] {
  const names = Object.values(subjects).flatMap(namesIn).map(bare)
  return shape.filter((line) => names.includes(line.split(' ')[0] ?? '') && !(release === '0.1.0' && ofFirstRelease[engine].test(line)))
}

const further = 1_000
/** Returns the last table that the steps create. Skips `headrace_epoch`, which is a view or has another name in a database from 0.1.0. */
const lastTable = (tables: Tables): string => namesIn(tables).findLast((name) => name !== 'headrace_epoch') as string

/** An additional migration step that adds a column. The step's SQL fails if it runs twice. */
const furtherStep = (tables: Tables, then = ''): Step => ({
  version: further,
  sql: `alter table ${lastTable(tables)} add column further integer;${then}`,
  done: hasColumn(lastTable(tables), 'further'),
})
const withStep = (tables: Tables, then = ''): Tables => ({ ...tables, steps: [...tables.steps, furtherStep(tables, then)] })
const hasStep = (shape: readonly string[], tables: Tables): boolean =>
  shape.some((line) => line.startsWith(`${bare(lastTable(tables))} further `))

const servers = {
  postgres: {
    kind: 'postgres',
    script: (tables: Tables) => postgresScript(tables),
    selectVersion: (tables: Tables) => `select ${postgresRecord(tables).read} as version`,
    cutOff: (tables: Tables) => postgresScript(withStep(tables, 'perform pg_terminate_backend(pg_backend_pid()); perform pg_sleep(10);')),
  },
  mysql: {
    kind: 'mariadb',
    script: (tables: Tables) => `set autocommit = 0; ${mysqlScript(tables)}`,
    selectVersion,
    cutOff: (tables: Tables) =>
      mysqlScript(withStep(tables)).replace(/(add column further.*?execute headrace_step;)/s, '$1 kill connection_id();'),
  },
} as const

/** Returns a URL whose search path is the schema that contains these tables, because most migration steps do not name a schema. */
async function inSchemaOf(tables: Tables, url: string): Promise<string> {
  const [row] = await runSql(url, `select schemaname from pg_tables where tablename = any('{${namesIn(tables).map(bare)}}')`)
  const scoped = new URL(url)
  scoped.searchParams.set('options', `-csearch_path=${row?.['schemaname'] ?? 'public'}`)
  return scoped.href
}

for (const engine of ['postgres', 'mysql'] as const) {
  const { kind, script, selectVersion, cutOff } = servers[engine]
  describeOn([kind], `the tables in ${engine}`, () => {
    let fresh: string[]
    beforeAll(async () => {
      const url = await newDatabase(kind)
      for (const tables of Object.values(stored[engine]).flatMap((each) => Object.values(each))) await runSql(url, script(tables))
      fresh = await shapeOnServer(url)
    })

    describe.each(releases)('stored by %s', (release) => {
      it.each(Object.entries(storedIn(schemaOf(release))[engine]))(
        'in %s are upgraded to the current schema, and apply an additional step only once',
        async (file, subjects) => {
          const url = await newDatabase(kind)
          const run = async (tables: Tables, sql: string) => runSql(engine === 'postgres' ? await inSchemaOf(tables, url) : url, sql)
          const versionOf = async (tables: Tables) => Number((await run(tables, selectVersion(tables)))[0]?.['version'])
          const all = Object.values(subjects)
          await runSql(url, readFileSync(pathOf(release, file), 'utf8'))
          for (const tables of all) await run(tables, script(tables))
          expect(compared(await shapeOnServer(url), subjects, engine, release)).toEqual(compared(fresh, subjects, engine, release))

          // An interrupted migration is tested only on the tables of 0.1.0. Two concurrent migrations are tested on the tables of
          // every release.
          for (const tables of release === '0.1.0' ? all : []) {
            await expect(run(tables, cutOff(tables))).rejects.toThrow(/terminat|killed|lost|interrupted/i)
            expect(await versionOf(tables)).toBe(tables.steps.at(-1)?.version)
          }
          for (const tables of all) {
            await Promise.all([1, 2].map(() => run(tables, script(withStep(tables)))))
            expect(await versionOf(tables)).toBe(further)
          }
          const shape = await shapeOnServer(url)
          expect(all.filter((tables) => !hasStep(shape, tables))).toEqual([])
        },
      )
    })

    it('do not record the version of a migration step that fails', async () => {
      const url = await newDatabase(kind)
      const tables = outboxTables[engine]
      const failing = { ...furtherStep(tables), sql: 'alter table missing add column further integer;' }
      await runSql(url, script(tables))
      await expect(runSql(url, script({ ...tables, steps: [...tables.steps, failing] }))).rejects.toThrow('missing')
      expect(Number((await runSql(url, selectVersion(tables)))[0]?.['version'])).toBe(tables.steps.at(-1)?.version)
    })
  })
}

function copyOf(release: Release, files: readonly string[]): string[] {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-steps-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  for (const path of files.flatMap((file) => [pathOf(release, file), pathOf(release, `${file}-wal`)]))
    if (existsSync(path)) copyFileSync(path, join(folder, basename(path)))
  makePrivate(folder)
  return files.map((file) => join(folder, basename(file)))
}

const setUpTables = (database: DatabaseSync, tables: Tables, where: string): void => setUpFile(database, stepsSetUp(tables, where))

/** Appends a migration step for the rest of the test, to simulate a later version of Headrace. */
function addStep(tables: Tables): void {
  const steps = tables.steps as Step[]
  steps.push(furtherStep(tables))
  onTestFinished(() => void steps.pop())
}

describe('the tables in SQLite', () => {
  // Skip the app files of 0.1.0, which has a journal instead of a home database. `test/compatibility/apps/journal.ci.test.ts`
  // covers the journal.
  const files = releases.flatMap((release) =>
    Object.entries(stored.sqlite).flatMap(([file, subjects]) =>
      release === '0.1.0' && file.startsWith('apps') ? [] : [[release, file, subjects] as const],
    ),
  )

  it.each(files)(
    'stored by %s in %s are upgraded to the current schema, and apply an additional step only once',
    (release, file, subjects) => {
      const [path = ''] = copyOf(release, [file])
      const [one, other, fresh] = [path, path, ':memory:'].map((each) => closedAtEnd(new DatabaseSync(each)))
      if (one === undefined || other === undefined || fresh === undefined) throw new Error('no database')
      for (const tables of Object.values(subjects)) for (const database of [one, fresh]) setUpTables(database, tables, file)
      expect(compared(shapeInFile(one), subjects, 'sqlite', release)).toEqual(compared(shapeInFile(fresh), subjects, 'sqlite', release))

      for (const tables of Object.values(subjects)) {
        expect(() => setUpTables(one, withStep(tables, 'select cut_off;'), file)).toThrow('cut_off')
        expect([lacksSteps(one, tables, file), hasStep(shapeInFile(one), tables)]).toEqual([false, false])
        // Both connections see that the step is missing. One connection gets the lock first, and the other must not repeat the step.
        expect(lacksSteps(other, withStep(tables), file)).toBe(true)
        setUpTables(one, withStep(tables), file)
        other.exec('begin immediate')
        runSqliteSteps(other, withStep(tables), file)
        other.exec('commit')
        expect([sqliteVersion(other, tables), hasStep(shapeInFile(other), tables)]).toEqual([further, true])
        expect(() => setUpTables(one, tables, file)).toThrow(/newer version/)
      }
    },
  )

  it('are completed if a release was killed partway through migration step 1', () => {
    const database = closedAtEnd(new DatabaseSync(':memory:'))
    database.exec(sqliteScript(outboxTables.sqlite).split(';')[0] ?? '')
    setUpTables(database, outboxTables.sqlite, 'memory')
    expect(
      createdTables(outboxTables.sqlite).filter(({ name }) => !shapeInFile(database).some((line) => line.startsWith(`${name} `))),
    ).toEqual([])
  })

  it('of an outbox apply an additional step when their database is opened, even if the schema option is unchanged', async () => {
    const [file = ''] = copyOf('0.2.0', ['parts/queues/shop.sqlite'])
    const open = async () => (await sqlite('shop', { file, schema: [sqliteScript(outboxTables.sqlite)] }).connect()).close()
    await open()
    addStep(outboxTables.sqlite)
    for (const _ of [1, 2]) await open()
    expect(hasStep(shapeInFile(closedAtEnd(new DatabaseSync(file))), outboxTables.sqlite)).toBe(true)
  })

  it('of home and of a secondary file apply an additional step at startup', async () => {
    const paths = copyOf('0.2.0', ['apps/files/orders.sqlite', 'apps/files/stock.sqlite'])
    const fileOf = (path = '') => ({ name: basename(path, '.sqlite'), path, schema: null })
    const options = { home: fileOf(paths[0]), others: [fileOf(paths[1])], servers: [], outcomeRetentionMs: 60_000, queue: null }
    for (const tables of [homeTables, secondaryTables]) addStep(tables)
    for (const _ of [1, 2]) await (await openSqliteHome(options)).close()
    for (const [place, tables] of [homeTables, secondaryTables].entries()) {
      const database = closedAtEnd(new DatabaseSync(paths[place] ?? ''))
      expect([sqliteVersion(database, tables), hasStep(shapeInFile(database), tables)]).toEqual([further, true])
    }
  })
})
