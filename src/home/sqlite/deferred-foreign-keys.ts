/**
 * Checks the deferred foreign keys of a SQLite file in the middle of a transaction.
 *
 * SQLite counts the open violations, but has no statement that reads the count. Applying a changeset ends with a
 * conflict if the count is not zero, even if the changeset is empty. Unlike `pragma foreign_key_check`, that reads no
 * table. See https://www.sqlite.org/session/c_changeset_conflict.html
 */
import { sqliteError } from '../../connections/sqlite/errors.ts'
import type { AppFile } from './file.ts'

const emptyChangeset = new Uint8Array(0)
/** The extended result code SQLITE_CONSTRAINT_FOREIGNKEY. */
const foreignKeyCode = 787
const omitConflict = 0

const knownSchemas = new WeakMap<AppFile, { readonly version: unknown; readonly hasDeferredKeys: boolean }>()

/** Returns true if the file may have a deferred foreign key. Other files skip the check, which expires prepared statements. */
export function hasDeferredKeys(file: AppFile): boolean {
  const version: unknown = file.statement('pragma schema_version').get()?.['schema_version']
  const known = knownSchemas.get(file)
  if (known !== undefined && known.version === version) return known.hasDeferredKeys
  const found = file.statement("select 1 from sqlite_master where type = 'table' and sql like '%initially%deferred%'").get() !== undefined
  knownSchemas.set(file, { version, hasDeferredKeys: found })
  return found
}

/** Throws the error with which a commit would fail now. */
export function checkDeferredKeys({ name, database }: AppFile): void {
  let isViolated = false
  const onConflict = (): number => {
    isViolated = true
    return omitConflict
  }
  database.applyChangeset(emptyChangeset, { onConflict })
  if (isViolated) throw sqliteError(name, Object.assign(new Error('FOREIGN KEY constraint failed'), { errcode: foreignKeyCode }))
}
