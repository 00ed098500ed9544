import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterAll, describe, expect, it } from 'vitest'
import { fenceConformance, withTokens } from '../../../../test/support/lock/fence-conformance.ts'
import { sqliteFence, sqliteFenced, sqliteFenceSql } from './fence.ts'

const directory = mkdtempSync(join(tmpdir(), 'headrace-test-fence-'))
const database = new DatabaseSync(join(directory, 'data.sqlite'))
database.exec(`${sqliteFenceSql}; create table register (name text primary key, value integer not null)`)
database.exec('create table once (n integer primary key); insert into once values (1)')
afterAll(() => {
  database.close()
  rmSync(directory, { recursive: true })
})

const read = (name: string): number =>
  (database.prepare('select value from register where name = ?').get(name) as { value: number } | undefined)?.value ?? 0
const write = (name: string, value: number): void => {
  database.prepare('insert into register values (?, ?) on conflict (name) do update set value = excluded.value').run(name, value)
}

fenceConformance({ describe, it }, 'sqlite', {
  concurrent: false,
  // `sqliteFenced` accepts only synchronous callbacks, but the suite's callbacks are asynchronous. So the transaction is managed
  // by hand here, and the suite's statements run in it without waiting for I/O.
  async fenced(lease, run) {
    database.exec('begin immediate')
    try {
      sqliteFence(database, lease)
      const result = await run({ read: async (name) => read(name), write: async (name, value) => write(name, value) })
      database.exec('commit')
      return result
    } catch (error) {
      database.exec('rollback')
      throw error
    }
  },
  async runIgnoringErrors(lease, steps) {
    sqliteFenced(database, lease, () => {
      for (const step of steps) {
        try {
          if (step === 'fail') database.exec('insert into once values (1)')
          else if (step === 'commit') database.exec('commit')
          else if (step === 'undo') database.exec('insert or rollback into once values (1)')
          else write(step.write, step.value)
        } catch {
          // Ignore the error and continue with the next step.
        }
      }
    })
  },
  holdsAfterEnd: false,
  remote: null,
  read: async (name) => read(name),
  async withoutTable(run) {
    database.exec('alter table headrace_fence rename to hidden')
    await run()
    database.exec('alter table hidden rename to headrace_fence')
  },
  outsideTransaction: async (lease) => sqliteFence(database, lease),
})

describe('sqliteFenced', () => {
  it("commits the callback's writes, and rolls back if the callback throws or the token is too old", () => {
    sqliteFenced(database, withTokens(['a', 5]), () => write('a', 5))
    expect(() => sqliteFenced(database, withTokens(['a', 4]), () => write('a', 4))).toThrow(/too old/)
    expect(() =>
      sqliteFenced(database, withTokens(['a', 6]), () => {
        write('a', 6)
        throw new Error('no')
      }),
    ).toThrow('no')
    expect(read('a')).toBe(5)
  })

  it('throws the original error if SQLite itself has rolled back the transaction', () => {
    const full = new DatabaseSync(':memory:')
    full.exec(`${sqliteFenceSql}; create table note (text text) strict; pragma max_page_count = 20`)
    const fill = (): void => {
      for (;;) sqliteFenced(full, withTokens(['note', 1]), () => full.prepare('insert into note values (?)').run('x'.repeat(3_000)))
    }
    expect(fill).toThrow('database or disk is full')
    full.close()
  })

  it('refuses an asynchronous callback, which would continue after the transaction has ended', () => {
    expect(() => sqliteFenced(database, withTokens(['b', 1]), async () => write('b', 1))).toThrow(/must not be asynchronous/)
    // biome-ignore lint/suspicious/noThenProperty: as a query has, which runs once it is awaited.
    const query = { then: () => write('b', 1) }
    expect(() => sqliteFenced(database, withTokens(['b', 1]), () => query)).toThrow(/must not be asynchronous/)
    expect(read('b')).toBe(0)
  })
})

it('works on a connection whose last rowid is beyond 2^53', () => {
  const own = new DatabaseSync(':memory:')
  own.exec(`${sqliteFenceSql}; create table post (id integer primary key)`)
  sqliteFenced(own, withTokens(['post', 1]), () => own.exec('insert into post values (1 << 60)'))
  expect(sqliteFenced(own, withTokens(['post', 2]), () => 'written')).toBe('written')
  own.close()
})
