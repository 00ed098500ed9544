/** Tests that `find` gives the same order in a batch, in a command that runs alone, and in a query. */
import { expect, it } from 'vitest'
import { z } from 'zod'
import type { Row } from '../../src/databases/contract.ts'
import { accept, defineApp, query, table } from '../../src/entries/index.ts'
import { startForTest, temporaryFolder } from '../support/apps.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../support/tables.ts'

const quoted = (...texts: string[]): string[] => texts.map((text) => `'${text}'`)
const decimals = ['-10.5', '-9.5', '-0.25', '0', '9.5', '10', '12345678901234567.01', '12345678901234567.02']
const digits = quoted('-1', '-2', '10', '100', '9', '9.5')
const integers = ['-9007199254740993', '-2', '9', '10', '9007199254740992', '9007199254740993']

/** Column types, each with SQL literals in ascending order. */
const ascending: Record<Engine, readonly (readonly [type: string, literals: readonly string[]])[]> = {
  sqlite: [
    ['text', digits],
    ['integer', ['null', ...integers, ...quoted('1x', 'Infinity', 'a'), "x'00'", "x'0a'"]],
    ['blob', ['-1.5', '9', '10', ...digits, "x'00'"]],
  ],
  postgres: [
    ['text', digits],
    ['bigint', integers],
    ['numeric(20,2)', decimals],
    ['price', quoted('-Infinity', ...decimals, 'Infinity', 'NaN')],
    ['float8', quoted('-Infinity', '-1', '9', '10', 'Infinity', 'NaN')],
    ['money', quoted('-1000', '-2', '9.5', '10', '1000')],
    ['date', quoted('-infinity', '0044-03-15 BC', '0044-04-01 BC', '0001-01-01 BC', '2026-01-01', '10000-01-01', 'infinity')],
  ],
  mariadb: [
    ['varchar(9)', digits],
    ['decimal(20,0)', integers],
    ['decimal(20,2)', decimals],
    ['decimal(20,2) unsigned', decimals.slice(3)],
    ['time', quoted('-10:00:00', '-09:00:00', '20:00:00', '100:00:00')],
  ],
}

export function describeKeyOrder(engine: Engine): void {
  it('orders the rows of find by the values of their keys', async () => {
    const cases = ascending[engine]
    const statements = cases.flatMap(([type, literals], index) => [
      `create table t${index} (item integer, k ${type}, place integer, weight float, unique (item, k))`,
      `insert into t${index} values ${literals.map((literal, place) => `(1, ${literal}, ${place}, 0.1)`).toReversed()}`,
    ])
    if (engine === 'postgres') statements.unshift('create domain price as numeric')
    const { handle, runExternal } = await openDatabase(engine, 'create table if not exists unused (n integer)')
    for (const statement of statements) await runExternal(statement)
    const tables = Object.fromEntries(cases.map((_, index) => [`t${index}`, table<Row>(handle, `t${index}`).key('item', 'k')]))
    const placesIn = (handles: Record<string, { find(where: { item: number }): Promise<readonly Row[]> }>) =>
      Promise.all(Object.values(handles).map(async (each) => (await each.find({ item: 1 })).map(({ place }) => place)))
    const expected = cases.map(([, literals]) => [...literals.keys()])

    const dataDir = temporaryFolder()
    const shop = await startSteps(tables, { dataDir })
    const find: Step = async (handles) => accept(await placesIn(handles))
    expect(await shop.batch(find)).toEqual([expected])
    expect(await shop.alone(find)).toEqual([expected])
    if (engine !== 'sqlite') {
      const insert: Step = async ({ t2 }) => {
        for (const [place, k] of [...decimals.entries()].toReversed()) t2.insert({ item: 2, k, place })
        return accept((await t2.find({ item: 2 })).map(({ place }: Row) => place))
      }
      expect(await shop.batch(insert)).toEqual([[...decimals.keys()]])
    }
    await shop.app.stop()

    const places = query('places', { input: z.object({}), tables, load: (_, handles) => placesIn(handles) })
    const app = await startForTest(defineApp({ name: 'steps', dataDir, commands: [], queries: [places] }))
    expect(await app.query(places, {})).toEqual(expected)
  })
}
