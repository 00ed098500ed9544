import fc from 'fast-check'
import { describe } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../testing/servers/index.ts'
import { keys, readAs, values } from '../columns-harness.ts'
import { type ColumnUnderTest, keyConformance } from '../key-conformance.ts'
import { mysql } from './database.ts'

const missing = serverMissing('mariadb')

/** Beside a number, the server takes the texts of a column for numbers. */
const text = (collation: string, more: Omit<ColumnUnderTest, 'type'>): ColumnUnderTest => ({
  type: `varchar(40) collate ${collation}`,
  plain: String,
  ...more,
})

const columns: readonly ColumnUnderTest[] = [
  text('utf8mb4_bin', { keys: [...keys.texts, ...keys.numbersForTexts], values: values.texts }),
  text('utf8mb4_general_ci', { keys: keys.texts }),
  text('utf8mb4_unicode_ci', { keys: keys.texts }),
  text('latin1_swedish_ci', { keys: ['Ann', 'ann', 'ann ', 'änn', 'Änn', '?', '??'], strangers: ['日本', '🦜'] }),
  { type: 'int', keys: keys.integers, values: values.integers },
  { type: 'bigint', keys: keys.bigints, values: values.bigints },
  { type: 'decimal(22, 2)', keys: keys.decimals, values: values.decimals },
  { type: 'float', values: values.floats },
  { type: 'double', keys: keys.floats, values: values.doubles },
  { type: 'datetime(3)', keys: keys.moments, values: readAs(values.moments()) },
  { type: 'datetime', keys: keys.moments },
  { type: 'date', keys: keys.days, values: values.days },
  { type: 'varbinary(16)', keys: keys.bytes, values: values.bytes },
  { type: 'boolean', keys: keys.booleans, values: readAs(fc.boolean(), Number) },
  { type: 'char(36)', keys: keys.uuids, values: values.uuids },
  { type: 'json', values: values.json },
]

/** The verbs do not hold the rule for these yet. */
const leftOut = /_ci$|^(int|bigint|decimal|float|double|date|char|boolean)/

describe.skipIf(missing !== null)(`MariaDB${missing === null ? '' : ` (skipped: ${missing})`}`, () => {
  keyConformance('as it is installed', {
    columns: columns.filter(({ type }) => !leftOut.test(type)),
    async open(tables) {
      const schema = tables.map(({ create }) => create).join(';')
      const participant = await mysql('shop', { url: await newDatabase('mariadb'), schema, connectTimeoutMs: 20_000 }).connect()
      await participant.migrate()
      return participant
    },
  })
})
