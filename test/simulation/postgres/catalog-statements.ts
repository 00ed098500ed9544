/**
 * Simulates the catalog queries of src/databases/postgres/catalog/declared-tables.ts. No table is altered during a
 * simulation, so each table has only one version.
 */
import { versionCheck } from '../../../dist/connections/postgres/errors.js'
import type { AppTable } from './contract.ts'
import { nonBlocking, registerParser, rowsOf } from './statement.ts'

/**
 * Returns the catalog description of a table. The test in `confirm/` compares every field except `identity` and
 * `version` with a real server.
 */
function factsOf(name: string, { key, columns }: AppTable): object {
  return {
    identity: String(Buffer.from(name).reduce((sum, byte) => sum + byte, 16_384)),
    version: '1',
    triggersVersion: '#',
    descendants: [],
    hasInheritors: false,
    isUtf8: true,
    columns: Object.entries(columns).map(([column, type]) => ({
      name: column,
      type: type === 'int' ? 'bigint' : 'text',
      isNotNull: column === key,
      defaultSql: null,
      isComputed: false,
      mayReplaceDefault: true,
      isDefaultGuarded: false,
      labels: [],
      isExact: true,
      indexColumnsMax: column === key ? 1 : 0,
      sequence: null,
    })),
    keys: key === null ? [] : [{ isPrimary: true, isImmediate: true, columns: [key] }],
    checks: [],
    indexes: key === null ? [] : [` USING btree (${key})`],
    foreignKeys: [],
    upsertMayLock: true,
    isLockable: true,
    cascades: false,
    deferred: null,
    rewritesWrites: false,
    hasRowSecurity: false,
    hidesRows: false,
    readsOtherRows: false,
    sideEffects: null,
  }
}

registerParser((text) => {
  if (text.startsWith(versionCheck)) return nonBlocking(() => rowsOf('int4:int', [{ int4: 1 }]))
  const [, hex] = /^select json_build_object\(\n {2}'identity'.*to_regclass\(convert_from\(decode\('(\w+)'/s.exec(text) ?? []
  if (hex === undefined) return null
  const name = Buffer.from(hex, 'hex').toString().replaceAll('"', '')
  return nonBlocking(({ server }) => {
    const table = server.schema[name]
    return rowsOf('facts:text', table === undefined ? [] : [{ facts: JSON.stringify(factsOf(name, table)) }])
  })
})
