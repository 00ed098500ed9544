/**
 * Loads SQLite when the first file is opened. Other files import only the package's types, so an app without SQLite
 * loads neither the package nor its native addon.
 */
import type * as Library from '@photostructure/sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { requireLibrary } from './require-library.cjs'

let library: typeof Library | undefined

/** Throws 'engine-refused' if the package or its native addon cannot be loaded. */
export function loadSqlite(): typeof Library {
  try {
    library ??= requireLibrary() as typeof Library
    return library
  } catch (cause) {
    throw new HeadraceError(
      'engine-refused',
      `SQLite cannot be loaded: ${errorMessage(cause).trim().split('\n')[0]}. If this program is a bundle, keep the package 'headrace' external, because SQLite is a native addon. Otherwise, reinstall the packages on this machine.`,
      { cause },
    )
  }
}
