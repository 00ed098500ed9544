/**
 * The checks of `headrace doctor` for a data directory that contains data: whether a node is using the directory, and
 * whether its databases are intact.
 */
import { existsSync, readdirSync, statSync } from 'node:fs'
import { basename, join, resolve } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { partitionFoldersIn, refuseUnfinishedRestore } from '../../../home/sqlite/partition-layout.ts'
import { formatBytes, formatCount, pluralize } from '../../../std/text/format.ts'
import { restrictAccessAdvice } from '../../../std/os/permission-warnings.ts'
import { isWorldAccessible } from '../../../std/os/private-files.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { type Finding, finding } from '../../../link/doctor-report-contract.ts'
import { findHomeFiles } from '../shell/home-reader.ts'

export interface DataDirContents {
  readonly files: readonly string[]
  /** The latest modification time of any file, in milliseconds since 1970. Null if the directory is empty or missing. */
  readonly newest: number | null
}

/** Returns the entries of the data directory and of its partitions' folders, as relative paths. */
const namesIn = (dataDir: string): string[] =>
  ['', ...partitionFoldersIn(dataDir)].flatMap((folder) => readdirSync(join(dataDir, folder)).map((name) => join(folder, name)))

export function readContents(dataDir: string): DataDirContents {
  if (!existsSync(dataDir)) return { files: [], newest: null }
  const names = namesIn(dataDir)
  const times = names.map((name) => statSync(join(dataDir, name), { throwIfNoEntry: false })?.mtimeMs ?? 0)
  return { files: names.filter((name) => name.endsWith('.sqlite')).sort(), newest: times.length === 0 ? null : Math.max(...times) }
}

/** Warns if every user of the machine can access the data directory or one of its databases. */
export function checkPrivacy(dataDir: string, { files }: DataDirContents): Finding {
  if (process.platform === 'win32')
    return finding('privacy', 'info', 'not checked on Windows: files inherit the permissions of their directory')
  const open = ['', ...files].map((name) => resolve(dataDir, name)).filter(isWorldAccessible)
  if (open.length === 0) return finding('privacy', 'ok', 'nothing is open to every user')
  return finding('privacy', 'warn', `open to every user of this machine: ${open.join(', ')}`, restrictAccessAdvice(open), { open })
}

/** A running node holds a lock on a file next to home, and the kernel releases the lock when the process exits. */
export function checkOwner(dataDir: string): Finding {
  const locks = existsSync(dataDir) ? namesIn(dataDir).filter((name) => /(?:\.sqlite|^owner)\.lock$/.test(name)) : []
  for (const lock of locks) {
    const database = new DatabaseSync(join(dataDir, lock), { readOnly: true })
    try {
      database.exec('pragma busy_timeout = 0; select count(*) from sqlite_master')
    } catch {
      return finding('owner', 'info', `a node is using this directory and holds a lock on ${lock}`)
    } finally {
      database.close()
    }
  }
  return finding('owner', 'ok', 'no node is using this directory')
}

/** Checks their integrity, unless a node is using the directory. */
export async function checkDatabases(dataDir: string, { files }: DataDirContents, inUse: boolean): Promise<Finding[]> {
  if (files.length === 0) return [finding('databases', 'ok', 'none yet')]
  if (inUse) return [finding('databases', 'info', 'not examined while the node runs; stop it first')]
  const findings: Finding[] = []
  for (const file of files) findings.push(await checkDatabase(dataDir, file))
  return [...findings, ...(await checkPartitions(files.map((file) => join(dataDir, file))))]
}

/** Reports an error if an app with partitions does not have all of them. */
async function checkPartitions(paths: readonly string[]): Promise<Finding[]> {
  const { readHomeSummary } = await import('../../../home/sqlite/read-only-home.ts')
  const partitions = paths.filter((path) => readHomeSummary(path)?.partitions !== undefined)
  try {
    for (const path of new Map(partitions.map((each) => [basename(each), each])).values())
      refuseUnfinishedRestore(await findHomeFiles(path))
    return []
  } catch (error) {
    return [finding('partitions', 'error', errorMessage(error), 'Restore all partitions from one backup.')]
  }
}

async function checkDatabase(dataDir: string, file: string): Promise<Finding> {
  const path = join(dataDir, file)
  const name = `database ${file}`
  const repair = 'Restore all files of the app from one backup. Do not delete a single file, because home holds the acknowledged commands.'
  try {
    const { homesIn, openHomeReadOnly } = await import('../../../home/sqlite/read-only-home.ts')
    const home = homesIn(path).length > 0 ? openHomeReadOnly(path) : null
    const moved = home === null && homesIn(path, true).length > 0 ? '; closed by the move of home to PostgreSQL' : ''
    const text = home === null ? moved : `; home of the app: ${formatCounts(home.records.counts())}`
    home?.close()
    const { openToRead } = await import('../../../connections/sqlite/file.ts')
    const database = openToRead(path)
    try {
      const [first] = database.prepare('pragma integrity_check(1)').all() as { integrity_check: string }[]
      if (first?.integrity_check !== 'ok') return finding(name, 'error', `damaged: ${first?.integrity_check.split('\n')[0]}`, repair)
      return finding(name, 'ok', `intact, ${formatBytes(statSync(path).size)}${text}`)
    } finally {
      database.close()
    }
  } catch (error) {
    return finding(name, 'error', errorMessage(error), repair)
  }
}

function formatCounts({ waiting, outcomes, dead }: { readonly waiting: number; readonly outcomes: number; readonly dead: number }): string {
  return `${pluralize(waiting, 'waiting command')}, ${pluralize(outcomes, 'outcome')}, ${formatCount(dead)} dead`
}
