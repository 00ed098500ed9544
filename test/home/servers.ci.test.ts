/**
 * Runs the conformance suite of home for an app with databases on real PostgreSQL and MariaDB servers, both with and
 * without an additional SQLite file.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { describe, it } from 'vitest'
import type { ParticipantHandle } from '../../src/databases/participant-contract.ts'
import { mysql } from '../../src/entries/mysql.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import { homeConformance } from '../support/home/conformance.ts'
import type { HomeHarness } from '../support/home/harness.ts'
import { openHome } from '../../src/home/open.ts'
import { openReaders } from '../../src/home/open-query-readers.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { isNightly } from '../support/tiers.ts'

const schema = `
  create table if not exists item (id varchar(200) primary key not null, n bigint not null, note text);
  create table if not exists pair (a varchar(200) not null, b bigint not null, n bigint not null, primary key (a, b));`

const missing = serverMissing('postgres') ?? serverMissing('mariadb')

describe.skipIf(missing !== null)(`with databases on servers${missing === null ? '' : ` (${missing})`}`, () => {
  /** Creates new databases that contain Headrace's tables and the tables of the test suite. */
  async function newDatabases(): Promise<ParticipantHandle[]> {
    const databases = [
      postgres('left', { url: await newDatabase('postgres'), schema }),
      mysql('right', { url: await newDatabase('mariadb'), schema }),
    ]
    for (const handle of databases) {
      const participant = await handle.connect()
      await participant.migrate()
      await participant.close()
    }
    return databases
  }

  /** `file` is the name of the app's SQLite database, which is then used as home. It is null if the app has no SQLite database. */
  const withServers = (file: string | null): HomeHarness => ({
    databases: ['left', 'right', ...(file === null ? [] : [file])],
    async create() {
      const dataDir = mkdtempSync(join(tmpdir(), 'headrace-home-'))
      const options = {
        app: 'conformance',
        dataDir,
        databases: [...(await newDatabases()), ...(file === null ? [] : [sqlite(file, { schema })])],
        home: file,
        databaseWaitMs: 10_000,
        statementTimeoutMs: 5_000,
        queue: { name: null, leave: false },
      }
      const readers = await openReaders({ ...options, databases: options.databases.filter(({ name }) => name !== file) })
      return {
        open: ({ outcomeRetentionMs = 86_400_000 } = {}) => openHome({ ...options, outcomeRetentionMs }),
        async items(name) {
          if (name !== file) return readers.database(name).sql`select * from item order by id`
          const fileReaders = await openReaders({ ...options, databases: options.databases.filter((handle) => handle.name === file) })
          try {
            return await fileReaders.database(name).sql`select * from item order by id`
          } finally {
            await fileReaders.close()
          }
        },
        async remove() {
          await readers.close()
          rmSync(dataDir, { recursive: true, force: true })
        },
      }
    },
  })
  homeConformance({ describe, it }, 'PostgreSQL and MariaDB', withServers(null))
  if (isNightly) homeConformance({ describe, it }, 'PostgreSQL, MariaDB and a file', withServers('file'))
})
