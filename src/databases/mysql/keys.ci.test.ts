import * as fc from 'fast-check'
import { describe } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { mysqld, serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { keys, readAs, values } from '../../../test/support/databases/column-values.ts'
import { type ColumnUnderTest, keyConformance } from '../../../test/support/databases/key-conformance.ts'
import { mysql } from './database.ts'

const missing = serverMissing('mariadb')

/**
 * Describes a text column with the given collation. Raw SQL gets each key as a string, because the server converts a
 * column's text to numbers when it compares the column with a number.
 */
const text = (collation: string, more: Omit<ColumnUnderTest, 'type'>): ColumnUnderTest => ({
  type: `varchar(40) collate ${collation}`,
  plain: String,
  ...more,
})

const columns: readonly ColumnUnderTest[] = [
  text('utf8mb4_bin', { keys: [...keys.texts, ...keys.numbersForTexts], values: values.texts }),
  text('utf8mb4_general_ci', { keys: keys.texts }),
  text('utf8mb4_unicode_ci', { keys: keys.texts }),
  // In the Roman collation, `i` equals `j`. In the Danish collation, `aa` equals `å`.
  text('utf8mb4_roman_ci', { keys: ['iam', 'jam', 'JAM', 'ham'] }),
  text('utf8mb4_danish_ci', { keys: ['Aarhus', 'Århus', 'arhus'] }),
  text('utf8mb3_general_ci', { keys: ['Ann', 'ann', 'Köln', 'koln', '日本', '?', '\ufffd'], invalidKeys: ['🦜'] }),
  text('latin1_swedish_ci', { keys: ['Ann', 'ann', 'ann ', 'änn', 'Änn', '€', '?', '??'], invalidKeys: ['日本', '🦜'] }),
  text('cp1251_general_ci', { keys: ['Кёльн', 'КЁЛЬН', 'Bonn', '??', 'K?ln'], invalidKeys: ['日本', 'Köln'] }),
  text('gbk_chinese_ci', { keys: ['科隆', '乗', 'Bonn', 'BONN', '?'], invalidKeys: ['한', '🦜'] }),
  text('ascii_bin', { keys: ['a', 'a ', 'A', '?'], invalidKeys: ['ä'] }),
  text('utf16_general_ci', { keys: ['Ann', 'ann', 'änn', '日本'] }),
  { type: "enum('open', 'shut')", keys: ['open', 'OPEN', 'shut'], invalidKeys: ['ajar'] },
  { type: 'int', keys: keys.integers, invalidKeys: [7.25, 1e-40, 1e70], values: values.integers },
  { type: 'bigint', keys: keys.bigints, invalidKeys: [1e-40], values: values.bigints },
  { type: 'decimal(22, 2)', keys: keys.decimals, values: values.decimals },
  { type: 'bit(1)', keys: keys.booleans, invalidKeys: [2], values: readAs(fc.boolean(), Number) },
  { type: 'bit(64)', keys: [5, 5n, 53, 2n ** 64n - 1n, 2n ** 64n - 2n], values: readAs(fc.constantFrom(0, 49, 2 ** 40, 2n ** 64n - 1n)) },
  // Raw SQL compares a FLOAT as a double, and returns only six of its digits.
  {
    type: 'float',
    keys: [0.5, '0.50', 0.1, 0.3, 0.1 + 0.2, 0, -0, 7n, 1e21],
    plain: (value) => Math.fround(Number(value)),
    values: fc.oneof(values.floats, readAs(fc.constantFrom(0.1, 1.2345678, 3.4e38))),
  },
  { type: 'double', keys: keys.floats, values: fc.oneof(values.doubles, readAs(fc.constantFrom(9.876543210987005, 1.5e100, 2 ** 1000))) },
  { type: 'datetime(3)', keys: keys.moments, values: readAs(values.moments()) },
  { type: 'datetime', keys: keys.moments },
  { type: 'date', keys: keys.days, values: values.days },
  { type: 'time(3)', keys: ['10:00', '10:00:00', '10:00:00.5', '-10:00:00', '100:00:00'] },
  { type: 'varbinary(16)', keys: [...keys.bytes, 'A', 0, '0'], plain: (value) => (value === 0 ? '0' : value), values: values.bytes },
  { type: 'boolean', keys: keys.booleans, values: readAs(fc.boolean(), Number) },
  { type: 'char(36)', keys: keys.uuids, values: values.uuids },
  { type: 'json', values: values.json },
  // Only MariaDB has the `uuid` type, and only MySQL has the `utf8mb4_0900_ai_ci` collation.
  ...(mysqld() === null
    ? [{ type: 'uuid', keys: [...keys.uuids, 'a0eebc999c0b4ef8bb6d6bb9bd380a11'], invalidKeys: ['none'], values: values.uuids }]
    : [text('utf8mb4_0900_ai_ci', { keys: keys.texts })]),
]

describe.skipIf(missing !== null)(`MariaDB${missing === null ? '' : ` (skipped: ${missing})`}`, () => {
  keyConformance('with the default server settings', {
    columns,
    async open(tables) {
      const schema = tables.map(({ create }) => create).join(';')
      const participant = await mysql('shop', { url: await newDatabase('mariadb'), schema, connectTimeoutMs: 20_000 }).connect()
      await participant.migrate()
      return participant
    },
  })
})
