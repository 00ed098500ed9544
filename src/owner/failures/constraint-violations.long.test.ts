/** Tests commands whose data PostgreSQL, MySQL or MariaDB refuses, for example because of a constraint. */
import { randomBytes } from 'node:crypto'
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { forms, errorHidingWrites, item, itemSchema, openShop, defineViolationTests } from '../../../test/support/violations.ts'
import { postgresError } from '../../connections/postgres/errors.ts'
import { violationOf } from '../../databases/failure-contract.ts'
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import { mysql } from '../../entries/mysql.ts'
import { postgres } from '../../entries/postgres.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'

async function migrated(handle: ParticipantHandle): Promise<ParticipantHandle> {
  const participant = await handle.connect()
  await participant.migrate()
  await participant.close()
  return handle
}

const invalidRows = [{ n: 'many' }, { n: 2 ** 40 }, { file: 'x'.repeat(21) }, { file: '\ud800' }]
const noPostgres = serverMissing('postgres')
const noMariadb = serverMissing('mariadb')

describe.skipIf(noPostgres !== null)(`on PostgreSQL${skipSuffix(noPostgres)}`, { timeout: 60_000 }, () => {
  const open = async (more = '') => migrated(postgres('shop', { url: await newDatabase('postgres'), schema: `${itemSchema}; ${more}` }))
  defineViolationTests({ open, primary: 'item_pkey', foreign: 'item_parent_fkey', invalidRows })

  it.each([false, true])(
    'recognises violations of deferred and exclusion constraints, in triggers and partitions (home is a file: %s)',
    async (withFile) => {
      const handle = await open(`
      create table slot (id text constraint slot_once unique deferrable initially deferred, during int4range, exclude using gist (during with &&));
      create function no_x() returns trigger language plpgsql as $$ begin raise check_violation using constraint = 'not_x'; end $$;
      create trigger no_x before insert on slot for each row when (new.id = 'x') execute function no_x();
      create table visit (id text primary key) partition by hash (id);
      create table visit_0 partition of visit for values with (modulus 1, remainder 0)`)
      const constraints = { slot_once: 'twice', slot_during_excl: 'overlaps', not_x: 'no-x', 'visit_*_pkey': 'visited' }
      const { add } = await openShop(handle, { constraints, withFile })
      for (const [place, form] of forms.entries()) {
        const during = `[${place},${place + 1})`
        const slots = [
          { id: form, during },
          { id: form, during: null },
          { id: 'b', during },
          { id: 'x', during: null },
        ]
        expect(await add(form, slots, 'slot')).toEqual([1, 'twice', 'overlaps', 'no-x'])
        expect(await add(form, [{ id: form }, { id: form }], 'visit')).toEqual([1, 'visited'])
      }
    },
  )

  it.each(['read committed', 'repeatable read', 'serializable'] as const)(
    'reruns the handler if another writer inserted the row first (%s)',
    async (isolation) => {
      const url = await newDatabase('postgres')
      const handle = await migrated(postgres('shop', { url, schema: itemSchema, isolation }))
      const other = new pg.Pool({ connectionString: url })
      afterTest(() => other.end())
      const raced: string[] = []
      const { add } = await openShop(handle, {
        async between() {
          for (const id of raced.splice(0)) await other.query('insert into item (id, file) values ($1, $1)', [id])
        },
      })
      // On its second use, the command with `load`, `decide` and `save` runs under a savepoint.
      for (const [place, form] of (['fast', 'fast', 'run'] as const).entries()) {
        raced.push(`raced-${place}`)
        expect(await add(form, [item(`raced-${place}`)])).toEqual(['known'])
      }
    },
  )

  it('treats a value that is too large for its index like a value that is invalid for its column', async () => {
    const { add } = await openShop(await open('create table note (id text primary key)'))
    const rows = [2_000, 6_000].map((bytes) => ({ id: randomBytes(bytes).toString('hex') }))
    expect(await add('fast', [...rows, { id: 'a' }], 'note')).toEqual(['sql-failed', 'sql-failed', 1])
  })

  it('attributes no violation to a command if it comes from a Headrace table or from the fence', () => {
    const of = (fields: object) => violationOf(postgresError('shop', Object.assign(new Error('refused'), fields), 'commit'))?.names
    expect(of({ code: '23505', constraint: 'item_pkey', table: 'item' })).toEqual(['item_pkey'])
    expect(of({ code: '23505', constraint: 'headrace_command_id_key' })).toBeUndefined()
    expect(of({ code: '23502', table: 'headrace_command', column: 'id' })).toBeUndefined()
    expect(of({ code: '22012' })).toBeUndefined()
  })
})

describe.skipIf(noMariadb !== null)(`on MariaDB${skipSuffix(noMariadb)}`, { timeout: 60_000 }, () => {
  const open = async () => migrated(mysql('shop', { url: await newDatabase('mariadb'), schema: itemSchema }))
  const primary = process.env['HEADRACE_MYSQLD'] === undefined ? 'PRIMARY' : 'item.PRIMARY'
  defineViolationTests({ open, withFile: true, primary, foreign: 'item_parent_fkey', invalidRows })

  it.each(Object.entries(errorHidingWrites))(
    'identifies the unique key when a handler %s the error, even if the value imitates the error text',
    async (_, write) => {
      const { add } = await openShop(await open(), { constraints: { item_file_key: 'file-taken' }, write })
      const rows = (form: string) => [1, 2].map((n) => item(`${form}${n}`, { file: `${form}\n' for key 'x'` }))
      expect(await Promise.all(forms.map((form) => add(form, rows(form))))).toEqual([
        [1, 'file-taken'],
        [2, 'file-taken'],
      ])
    },
  )
})
