/** `sqlite(name, …)`: a SQLite file by name, for an app or a coordinator. It is opened when it is asked to. */
import { resolve } from 'node:path'
import { checkInteger } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ConnectOptions, Participant, ParticipantHandle } from '../participant-contract.ts'
import { checkHandleOptions } from '../sql/handle-options.ts'
import { SqliteParticipant } from './participant.ts'
import { tableCatalog } from './catalog/declared-tables.ts'

export interface SqliteOptions {
  /** Path of the file. Default: `<name>.sqlite` in the data directory of the app; a coordinator has none, and needs it. */
  readonly file?: string | undefined
  /**
   * What makes the tables. One text runs at every start: write it so that a
   * second run changes nothing (`create table if not exists …`). Of a list, each
   * text is a step that runs once, in a transaction of its own: add new steps at
   * the end, and leave those that were applied as they are. In an app with
   * several files, every table outside of its home needs a primary key.
   */
  readonly schema?: string | readonly string[] | undefined
}

/**
 * Names a SQLite database for an app or for `createCoordinator`; the file is
 * opened when that starts. One file is for one of the two: an app decides in
 * its home, a coordinator in the file. Throws 'option-invalid' and
 * 'option-unknown'.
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
      // One branch at a time, however many are allowed.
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
