/** Checks that a SQLite file has the expected tables, for subcommands that must not create them. */
import { existsSync } from 'node:fs'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { CliError, exitCodes } from './exit-codes.ts'
import { requireReadable } from './file-permissions.ts'

/**
 * Throws 'file-missing' unless the SQLite file exists and has the tables in `names`. An engine would create a missing
 * file or table, which a subcommand that only inspects data must not do.
 *
 * For the error message, `purpose` says what the tables store, and `factoryCall` is the call that creates them.
 */
export async function requireTables(file: string, names: readonly string[], purpose: string, factoryCall: string): Promise<void> {
  const missingError = new CliError(
    exitCodes.usage,
    'file-missing',
    `The file '${file}' does not exist or has no tables for ${purpose}.`,
    `Specify the file that your program passes to ${factoryCall}.`,
  )
  requireReadable(file)
  if (!existsSync(file)) throw missingError
  const { openToRead } = await import('../../../connections/sqlite/file.ts')
  try {
    const database = openToRead(file)
    try {
      const found = database.prepare('select name from sqlite_master').all() as { readonly name: string }[]
      if (!names.every((name) => found.some((each) => each.name === name))) throw missingError
    } finally {
      database.close()
    }
  } catch (error) {
    if (error === missingError) throw error
    throw new CliError(exitCodes.usage, 'file-failed', `${file} cannot be read: ${errorMessage(error)}.`)
  }
}
