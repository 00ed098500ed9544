import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import * as fc from 'fast-check'
import { afterAll } from 'vitest'
import { keys, readAs, values } from '../../../test/support/databases/column-values.ts'
import { keyConformance } from '../../../test/support/databases/key-conformance.ts'
import { sqlite } from './database.ts'

const folder = mkdtempSync(join(tmpdir(), 'headrace-keys-'))
afterAll(() => rmSync(folder, { recursive: true, force: true }))

keyConformance('SQLite', {
  columns: [
    { type: 'text', keys: [...keys.texts, ...keys.numbersForTexts, ...keys.booleans, '1'], values: values.texts },
    { type: 'text collate nocase', keys: [...keys.texts, ...keys.uuids] },
    { type: 'text collate rtrim', keys: keys.texts },
    { type: 'varchar(40)', keys: [...keys.numbersForTexts.filter((key) => typeof key !== 'bigint'), ...keys.json], values: values.json },
    { type: 'int', keys: keys.integers, values: values.integers },
    { type: 'bigint', keys: keys.bigints, values: values.bigints },
    { type: 'decimal(22, 2)', keys: keys.decimals },
    { type: 'real', keys: keys.floats, values: values.doubles },
    { type: 'datetime', keys: [...keys.moments, ...keys.days], values: readAs(values.moments(), (date) => date.toISOString()) },
    { type: 'blob', keys: [...keys.bytes, 'A', ...keys.integers], values: fc.oneof(values.bytes, readAs(fc.maxSafeInteger())) },
    { type: 'boolean', keys: keys.booleans, values: readAs(fc.boolean(), Number) },
  ],
  open: (tables) => sqlite('shop', { file: join(folder, 'shop.sqlite'), schema: tables.map(({ create }) => create).join(';') }).connect(),
})
