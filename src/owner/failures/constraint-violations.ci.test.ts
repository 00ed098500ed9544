/**
 * Tests commands whose data the database refuses, on SQLite and on the in-memory database.
 * `constraint-violations.long.test.ts` covers the database servers.
 */
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { nextEvent, rowsOf, temporaryFolder } from '../../../test/support/apps.ts'
import { commandFor } from '../../../test/support/commands.ts'
import { forms, errorHidingWrites, item, itemSchema, openShop, defineViolationTests } from '../../../test/support/violations.ts'
import { memory } from '../../entries/memory.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { sqliteQueue } from '../../components/queue/sqlite/engine.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { splitAtViolation } from './constraint-violations.ts'

const shop = (more = '') => sqlite('shop', { schema: `${itemSchema}; ${more}` })
const constraints = { 'item.file': 'file-taken' }
const twice = (name: string) => [item(`${name}1`), item(`${name}2`, { file: `file-${name}1` }), item(`${name}3`)]

describe('on SQLite', () => {
  defineViolationTests({
    open: async () => sqlite('shop', { schema: `${itemSchema.replaceAll('varchar(20)', 'text')} strict` }),
    primary: 'item.id',
    foreign: 'FOREIGN KEY',
    invalidRows: [{ n: 'many' }],
  })

  it.each(Object.entries(errorHidingWrites))('identifies the constraint when a handler %s the error', async (_, write) => {
    const { add } = await openShop(shop(), { constraints, write })
    // Both handler forms run in one batch. A savepoint of the second form must not clear the failure of the first form.
    expect(await Promise.all(forms.map((form) => add(form, twice(form))))).toEqual([
      [1, 'file-taken', 2],
      [3, 'file-taken', 4],
    ])
  })

  it("identifies the constraint from a query builder's statement, and rolls back the writes to another file", async () => {
    const sql = 'insert into item (id, file) values (?, ?) returning id'
    const { add, dataDir } = await openShop(shop(), {
      constraints,
      withFile: true,
      // The statements run concurrently, so the remaining statements continue after one has failed.
      write: (shop, _, rows) => Promise.all(rows.map(({ id, file }) => shop.run({ sql, params: [id, file] }))),
    })
    expect(await add('fast', twice('a'))).toEqual([1, 'file-taken', 2])
    expect(rowsOf(join(dataDir, 'file.sqlite'), 'select id from seen')).toHaveLength(2)
  })

  it('does not commit the late writes of a save() that was rolled back', async () => {
    const { add, dataDir } = await openShop(shop(), {
      constraints,
      async write(shop, table, rows) {
        const late = async (): Promise<void> => {
          for (let turns = 0; turns < 40; turns++) await Promise.resolve()
          await shop.insertMany(table, [item(`late-${rows.map(({ id }) => id).join()}`)])
        }
        await Promise.all([shop.insertMany(table, rows), late()])
      },
    })
    await add('fast', twice('a'))
    expect(rowsOf(join(dataDir, 'shop.sqlite'), `select id from item where id like '%a2%'`)).toEqual([])
  })

  it('finds the violating command where savepoints cannot: at commit, and when a trigger ends the transaction', async () => {
    const more = `create table if not exists child (id text primary key not null, parent text references item deferrable initially deferred);
      create trigger if not exists no_x before insert on child when new.id = 'x' begin select raise(rollback, 'not x'); end`
    const { add } = await openShop(shop(more), { constraints: { 'FOREIGN KEY': 'no-parent', 'not x': 'no-x' } })
    for (const form of forms) {
      const rows = [`${form}1`, 'orphan', 'x', `${form}2`].map((id) => ({ id, parent: id === 'orphan' ? 'nobody' : null }))
      expect(await add(form, rows, 'child')).toEqual([1, 'no-parent', 'no-x', 1])
    }
  })

  it('recognises the message of a trigger, both from a database method and from sql', async () => {
    const more = `create trigger if not exists no_x before insert on item when new.id = 'x' begin select raise(abort, 'not x'); end`
    const { add } = await openShop(shop(more), {
      constraints: { 'not x': 'no-x' },
      write: (shop, table, rows) =>
        table === 'item' ? shop.insertMany(table, rows) : shop.sql`insert into item (id, file) values ('x', 'x')`,
    })
    expect([await add('run', [item('x')]), await add('run', [{}], 'by sql')]).toEqual([['no-x'], ['no-x']])
  })

  it.each([
    ['abort', "-- A comment.\ninsert into item (id, file) values ('x', 'x')"],
    ['rollback', "/* A comment. */ insert into item (id, file) values ('x', 'x')"],
    ['rollback', "with given (id) as (values ('x')) insert into item (id, file) select id, 'returning' from given"],
    ['abort', "insert into item (id, file) values ('x', 'x') returning id"],
    ['fail', "with given (id) as (values ('x')) insert into item (id, file) select id, id from given returning id"],
  ])('recognises the message of raise(%s) in %j', async (action, sql) => {
    // The trigger raises the same message as a failing disk, and must not be mistaken for a disk failure.
    const more = `create trigger if not exists no_x before insert on item begin select raise(${action}, 'disk I/O error'); end`
    const { add } = await openShop(shop(more), {
      constraints: { 'disk I/O error': 'no-x' },
      write: (shop) => shop.run({ sql, params: [] }),
    })
    expect(await add('run', [{}])).toEqual(['no-x'])
  })

  it('turns all commands into dead letters if save() fails for each, with at most two attempts per command', async () => {
    let saves = 0
    const { add } = await openShop(shop(), {
      write(shop, table) {
        saves += 1
        return shop.insertMany(table, [item('same'), item('same')])
      },
    })
    expect(await add('fast', Array(40).fill(item('a')))).toEqual(Array(40).fill('sql-failed'))
    expect(saves).toBeLessThanOrEqual(80)
  })

  it('blocks the key if onDeadLetter is block, and later applies the parked commands with their original input', async () => {
    const { app, add, dataDir } = await openShop(shop(), {
      constraints,
      onDeadLetter: 'block',
      write(shop, table, rows) {
        // Modify the input. If the same input were modified twice, `n` would be 0 and violate the check constraint.
        for (const row of rows) Object.assign(row, { n: row['n'] === 1 ? 2 : 0 })
        return shop.insertMany(table, rows)
      },
    })
    const died = nextEvent('headrace:dead-letter')
    const added = add('fast', [item('a'), item('b', { n: 0 }), ...twice('c')])
    const { position } = await died
    expect(rowsOf(join(dataDir, 'shop.sqlite'), 'select id from item')).toEqual([{ id: 'a' }])
    await app.deadLetters.drop(position)
    expect(await added).toEqual([1, 'sql-failed', 2, 'file-taken', 3])
  })
})

it('returns the same outcomes through a command queue', async () => {
  const { add } = await openShop(shop(), { constraints, queue: sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') }) })
  expect(await add('fast', [...twice('a'), item('b', { n: 0 }), item('c')])).toEqual([1, 'file-taken', 2, 'sql-failed', 3])
})

it('identifies a primary key violation in the in-memory database', async () => {
  const handle = memory('shop', { tables: { item: { key: 'id' } }, sql: (_text, _values, database) => database.rows('item') })
  const { add } = await openShop(handle, { constraints: { item_pkey: 'id-taken' } })
  expect(await add('fast', [item('a'), item('a'), item('b')])).toEqual([1, 'id-taken', 2])
})

it('splits the commands around the command that contains the violating value, and otherwise in half', () => {
  const commands = Array.from({ length: 70 }, (_, n) => commandFor(n, { input: JSON.stringify({ shop: 'one', file: `f${n}`, n }) }))
  const sizes = (count: number, value: string | null) =>
    splitAtViolation(commands.slice(0, count), { error: new HeadraceError('sql-failed'), names: [], value, mayBeRace: true }).map(
      ({ length }) => length,
    )
  expect([sizes(20, 'f3'), sizes(20, 'one, 12'), sizes(20, 'f0')]).toEqual([
    [3, 1, 16],
    [12, 1, 7],
    [1, 19],
  ])
  expect([sizes(20, 'other'), sizes(20, null), sizes(70, 'f3')]).toEqual([
    [10, 10],
    [10, 10],
    [35, 35],
  ])
})
