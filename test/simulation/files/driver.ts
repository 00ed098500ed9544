/**
 * The driver of SQLite, which is the real one: it learns here whose process opens
 * a file, and tells of each commit. Import it before anything that loads SQLite.
 */
import { createRequire } from 'node:module'
import path from 'node:path'
import type { DatabaseSyncInstance, StatementSyncInstance } from '@photostructure/sqlite'
import { type Process, currentProcess } from '../world.ts'

type DriverArguments = [file: string | URL, options?: object]
type Driver = new (...args: DriverArguments) => DatabaseSyncInstance

const require = createRequire(import.meta.url)
const folder = path.dirname(require.resolve('@photostructure/sqlite/package.json'))
const binding = createRequire(`${folder}/package.json`)('node-gyp-build')(folder) as { DatabaseSync: Driver }

/** For what the simulation itself looks up. */
export const RealDatabase = binding.DatabaseSync

/** What a process does with a file that keeps its changes. */
export type WritePoint = 'before a commit' | 'after a commit' | 'after a checkpoint'
export type WriteListener = (point: WritePoint, database: OpenFile) => void

export class OpenFile extends RealDatabase {
  readonly file: string
  readonly #process: Process
  /** Whether a commit waits for the disk. */
  isSynchronous = true

  constructor(...args: DriverArguments) {
    // It minds options that are not given.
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

  override prepare(...args: Parameters<DatabaseSyncInstance['prepare']>): StatementSyncInstance {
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
      Object.defineProperty(statement, 'run', { value: commit })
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

/** Tells of what the process does from now on. */
export function setWriteListener(process: Process, listener: WriteListener): void {
  filesOf(process).listener = listener
}

/** What the kernel does when a process has ended. */
export function closeAll(process: Process): void {
  for (const database of filesOf(process).databases.splice(0)) if (database.isOpen) database.close()
}

binding.DatabaseSync = OpenFile
