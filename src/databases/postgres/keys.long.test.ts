import fc from 'fast-check'
import { describe } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../testing/servers/index.ts'
import { keys, readAs, values } from '../columns-harness.ts'
import { type ColumnUnderTest, keyConformance } from '../key-conformance.ts'
import { postgres } from './database.ts'

const missing = serverMissing('postgres')

const types = `
  create extension citext;
  create collation folded (provider = icu, locale = 'und-u-ks-level1', deterministic = false)`

const moments = readAs(values.moments('0001-01-01T00:00:00'))

const columns: readonly ColumnUnderTest[] = [
  { type: 'text', keys: [...keys.texts, ...keys.numbersForTexts], values: values.texts },
  { type: 'varchar(40)', keys: [new Date(0), '1970-01-01T00:00:00.000Z'] },
  { type: 'char(20)', keys: keys.texts },
  { type: 'citext', keys: keys.texts },
  { type: 'text collate folded', keys: keys.texts },
  { type: 'int', keys: keys.integers, values: values.integers },
  { type: 'bigint', keys: keys.bigints, values: values.bigints },
  { type: 'numeric', keys: keys.decimals },
  { type: 'numeric(22, 2)', keys: keys.decimals, values: values.decimals },
  { type: 'real', keys: keys.floats, values: values.floats },
  { type: 'double precision', keys: keys.floats, values: values.doubles },
  { type: 'timestamptz', keys: keys.moments, values: moments },
  { type: 'timestamp', keys: keys.moments, values: moments },
  { type: 'timestamp(0)', keys: keys.moments },
  { type: 'date', keys: keys.days, values: values.days },
  {
    type: 'interval',
    keys: ['1 day', '24 hours', '1 hour'],
    values: readAs(fc.constantFrom('1 day', '-1 days +02:03:04', '1 year 2 mons')),
  },
  { type: 'bytea', keys: keys.bytes, values: values.bytes },
  { type: 'boolean', keys: keys.booleans, values: readAs(fc.boolean()) },
  { type: 'uuid', keys: keys.uuids, values: values.uuids },
  { type: 'jsonb', keys: keys.json, values: values.json },
  { type: 'json', values: values.json },
  { type: 'int[]', keys: ['{1,2}', '{1, 2}', '{2,1}', '{}'], values: readAs(fc.constantFrom('{1,2}', '{}', '{NULL}', '{{1},{2}}')) },
  { type: 'box', values: readAs(fc.constantFrom('(1,1),(0,0)', '(3,4),(1,2)')) },
]

describe.skipIf(missing !== null)(`PostgreSQL${missing === null ? '' : ` (skipped: ${missing})`}`, () => {
  keyConformance('as it is installed', {
    columns,
    async open(tables) {
      const schema = [types, ...tables.map(({ create }) => create)].join(';')
      const participant = await postgres('shop', { url: await newDatabase('postgres'), schema, connectTimeoutMs: 20_000 }).connect()
      await participant.migrate()
      return participant
    },
  })
})
