/**
 * Wraps the real SQLite driver, to track which simulated process opens each file and to report every commit. Import
 * this module before any module that imports `node:sqlite`, because the first import fixes that module's exports.
 */
import type { DatabaseSync, StatementSync } from 'node:sqlite'
import { type Process, currentProcess } from '../world.ts'

type DriverArguments = ConstructorParameters<typeof DatabaseSync>

const sqlite = process.getBuiltinModule('node:sqlite')

/** The unwrapped SQLite class, for the simulation's own queries. */
export const RealDatabase = sqlite.DatabaseSync

/** The points at which the simulation can observe a process that persists changes to a SQLite file. */
export type WritePoint = 'before a commit' | 'after a commit' | 'after a checkpoint'
export type WriteListener = (point: WritePoint, database: OpenFile) => void

export class OpenFile extends RealDatabase {
  readonly file: string
  readonly #process: Process
  /** True if a commit waits for fsync. */
  isSynchronous = true

  constructor(...args: DriverArguments) {
    // Forward exactly the given arguments, because the driver does not accept `undefined` as its options.
    super(...args)
    this.file = String(args[0])
    this.#process = currentProcess()
    filesOf(this.#process).databases.push(this)
  }

  override exec(text: string): void {
    super.exec(text)
    const [, level] = /pragma synchronous = (\w+)/.exec(text) ?? []
    if (level !== undefined) this.isSynchronous = level === 'full'
  }

  override prepare(...args: Parameters<DatabaseSync['prepare']>): StatementSync {
    const statement = super.prepare(...args)
    const [text] = args
    const { listener } = filesOf(this.#process)
    if (text === 'commit') {
      const run = statement.run.bind(statement)
      const commit = (): ReturnType<typeof run> => {
        listener('before a commit', this)
        const result = run()
        listener('after a commit', this)
        return result
      }
      Object.defineProperty(statement, 'run', { value: commit, configurable: true })
    } else if (text.startsWith('pragma wal_checkpoint') && !text.includes('noop')) {
      const get = statement.get.bind(statement)
      const checkpoint = (): ReturnType<typeof get> => {
        const result = get()
        listener('after a checkpoint', this)
        return result
      }
      Object.defineProperty(statement, 'get', { value: checkpoint })
    }
    return statement
  }
}

interface ProcessFiles {
  readonly databases: OpenFile[]
  listener: WriteListener
}

const filesByProcess = new WeakMap<Process, ProcessFiles>()

function filesOf(process: Process): ProcessFiles {
  const known = filesByProcess.get(process) ?? { databases: [], listener: () => {} }
  filesByProcess.set(process, known)
  return known
}

/** Sets the listener that is notified of the process's commits and checkpoints. */
export function setWriteListener(process: Process, listener: WriteListener): void {
  filesOf(process).listener = listener
}

/** Closes all SQLite files of a process, as the kernel does when a process exits. */
export function closeAll(process: Process): void {
  for (const database of filesOf(process).databases.splice(0)) if (database.isOpen) database.close()
}

sqlite.DatabaseSync = OpenFile
if ((await import('node:sqlite')).DatabaseSync !== OpenFile) throw new Error('node:sqlite was imported before the simulation wrapped it.')
