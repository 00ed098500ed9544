/**
 * Defines `sqlite(name, …)`, which declares a named SQLite file for an app or a transaction coordinator. The file is
 * opened only on demand.
 */
import { resolve } from 'node:path'
import { checkInteger } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ConnectOptions, Participant, ParticipantHandle } from '../participant-contract.ts'
import { checkHandleOptions } from '../sql/database-options.ts'
import { SqliteParticipant } from './participant.ts'
import { tableCatalog } from './catalog/declared-tables.ts'

export interface SqliteOptions {
  /**
   * The path of the database file. Default: `<name>.sqlite` in the app's data directory. Required for a coordinator,
   * which has no data directory.
   */
  readonly file?: string | undefined
  /**
   * The SQL that creates the tables, as a single string or as a list of migration steps.
   *
   * A single string runs at every start, so it must be idempotent (`create table if not exists …`). In a list, each
   * step runs once, in a separate transaction. Append new steps at the end, and never change a step that has been
   * applied.
   *
   * If an app has several SQLite files, every table outside of the home database needs a primary key.
   */
  readonly schema?: string | readonly string[] | undefined
}

/**
 * Declares a SQLite database for an app or for `createCoordinator`.
 *
 * ```ts
 * // In an app, the file is shop.sqlite in the data directory.
 * const shop = sqlite('shop', {
 *   schema: 'create table if not exists stock (sku text primary key not null, units integer not null)',
 * })
 * ```
 *
 * The file is opened when the app or the coordinator starts.
 *
 * An app and a coordinator cannot share a file, because an app stores its commit decisions in its home, while a
 * coordinator stores them in the file itself. Throws 'option-invalid' or 'option-unknown' if the name or the options
 * are not valid.
 */
export function sqlite<const Name extends string>(name: Name, options: SqliteOptions = {}): ParticipantHandle<Name> {
  checkHandleOptions('SQLite', name, options, ['file', 'schema'], true)
  const { file, schema } = options
  if (file !== undefined && (typeof file !== 'string' || file === ''))
    throw new HeadraceError('option-invalid', `The option 'file' of SQLite '${name}' must be a string.`)
  return Object.freeze({
    kind: 'database',
    name,
    engine: 'sqlite',
    embedded: true,
    options: Object.freeze({ ...options }),
    tableCatalog,
    async connect({ branchesMax }: ConnectOptions = {}): Promise<Participant> {
      // SQLite runs only one write transaction at a time, so `branchesMax` is validated but has no effect.
      if (branchesMax !== undefined) checkInteger('branchesMax', branchesMax, 1, 10_000)
      if (file === undefined || file.startsWith(':memory:') || file.startsWith('file:') || file.includes('\0'))
        throw new HeadraceError(
          'option-invalid',
          `SQLite '${name}' needs the path of a file to take part in transactions: sqlite('${name}', { file: './${name}.sqlite' }).`,
          { details: { database: name, option: 'file' } },
        )
      const participant = new SqliteParticipant({ name, path: resolve(file), schema: schema ?? null })
      await participant.open()
      return participant
    },
  })
}
