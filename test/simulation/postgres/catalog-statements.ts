/**
 * Simulates the catalog queries of src/databases/postgres/catalog/declared-tables.ts. No table is altered during a
 * simulation, so each table has only one version.
 */
import { versionCheck } from '../../../dist/connections/postgres/errors.js'
import type { AppTable } from './contract.ts'
import { nonBlocking, registerParser, rowsOf } from './statement.ts'

/**
 * Returns the catalog description of a table. The test in `confirm/` compares every field except `identity` and
 * the versions with a real server.
 */
function factsOf(name: string, { key, columns }: AppTable): object {
  return {
    identity: String(Buffer.from(name).reduce((sum, byte) => sum + byte, 16_384)),
    version: '1',
    triggersVersion: '#',
    hasParent: false,
    descendants: [],
    hasInheritors: false,
    isUtf8: true,
    columns: Object.entries(columns).map(([column, type]) => ({
      name: column,
      type: type === 'int' ? 'bigint' : 'text',
      isNotNull: column === key,
      defaultSql: null,
      isComputed: false,
      baseType: null,
      mayReplaceDefault: true,
      namesUserObject: null,
      isDefaultGuarded: false,
      labels: [],
      isBinary: type === 'int' ? null : true,
      isExact: true,
      indexColumnsMax: column === key ? 1 : 0,
      hasOnlyGin: column === key ? false : null,
      sequence: null,
    })),
    keys: key === null ? [] : [{ isPrimary: true, isImmediate: true, columns: [key] }],
    checks: [],
    indexes: key === null ? [] : [` USING btree (${key})`],
    foreignKeys: [],
    upsertMayLock: true,
    isLockable: true,
    cascades: null,
    deferred: null,
    changesSettings: false,
    readHasEffects: null,
    isView: false,
    rewritesWrites: false,
    needsFallback: false,
    needsOrder: false,
    hasRowSecurity: false,
    bypassesRowSecurity: false,
    hidesRows: false,
    readsOtherRows: false,
    sideEffects: null,
  }
}

const nameIn = (hex: string): string => Buffer.from(hex, 'hex').toString().replaceAll('"', '')

registerParser((text) => {
  if (!text.startsWith("select to_json(array(select json_build_object('columns'")) return null
  const name = nameIn(/decode\('(\w+)'/.exec(text)?.[1] ?? '')
  return nonBlocking(({ server }) => {
    const { key = null } = server.schema[name] ?? {}
    return rowsOf('indexes:text', [{ indexes: key === null ? '[]' : `[{"columns" : ["${key}"], "isUnique" : true}]` }])
  })
})

registerParser((text) => {
  if (text.startsWith(versionCheck)) {
    // The server names the column after the subquery that a guard has in its ELSE.
    const column = text.includes('to_json(facts)') ? 'to_json' : 'int4'
    return nonBlocking(() => rowsOf(`${column}:int`, [{ [column]: 1 }]))
  }
  const [, hex] = /^select json_build_object\(\n {2}'identity'.*to_regclass\(convert_from\(decode\('(\w+)'/s.exec(text) ?? []
  if (hex === undefined) return null
  const name = nameIn(hex)
  return nonBlocking(({ server }) => {
    const table = server.schema[name]
    return rowsOf('facts:text', table === undefined ? [] : [{ facts: JSON.stringify(factsOf(name, table)) }])
  })
})
