import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { beforeEach, describe, it } from 'vitest'
import { useSteppedClock } from '../../../test/support/stepped-clock.ts'
import { sqlite } from '../../databases/sqlite/database.ts'
import { homeConformance } from '../../../test/support/home/conformance.ts'
import type { HomeHarness } from '../../../test/support/home/harness.ts'
import { openHome } from '../open.ts'
import { openReaders } from '../open-query-readers.ts'

const schema = `
  create table if not exists item (id text primary key not null, n bigint not null, note text);
  create table if not exists pair (a text, b integer, n integer not null, primary key (a, b));`

function filesOf(...names: string[]): HomeHarness {
  return {
    databases: names,
    async create() {
      const dataDir = mkdtempSync(join(tmpdir(), 'headrace-home-'))
      const options = {
        app: 'conformance',
        dataDir,
        databases: names.map((name) => sqlite(name, { schema })),
        home: 'left',
        databaseWaitMs: 0,
        statementTimeoutMs: 5_000,
        queue: { name: null, leave: false },
      }
      return {
        open: ({ outcomeRetentionMs = 86_400_000 } = {}) => openHome({ ...options, outcomeRetentionMs }),
        async items(name) {
          const readers = await openReaders(options)
          try {
            return await readers.database(name).sql`select * from item order by id`
          } finally {
            await readers.close()
          }
        },
        remove: async () => rmSync(dataDir, { recursive: true, force: true }),
      }
    },
  }
}

beforeEach(() => useSteppedClock(10))

homeConformance({ describe, it }, 'one SQLite file', filesOf('left'))
homeConformance({ describe, it }, 'two SQLite files', filesOf('left', 'right'))
