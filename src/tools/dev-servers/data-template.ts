/**
 * A database server needs seconds to initialise a data folder, and much less time to copy one. So the first folder is saved
 * as a template, and later servers get a copy.
 *
 * A template appears by an atomic rename and never changes, so any number of processes can share the templates.
 * Copies have the same PostgreSQL system identifier, as a standby and its primary do.
 */
import { execFile } from 'node:child_process'
import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, mkdtempSync, realpathSync, renameSync, statSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { promisify } from 'node:util'
import type { OsUser } from './server-process.ts'

const run = promisify(execFile)

export interface DataTemplate {
  /** The folder of the templates. If it is undefined, every server initialises its own data. */
  readonly folder: string | undefined
  /** Each build of the server's executable has its own template. */
  readonly program: string
  /** The other settings that determine the initial content of the data folder. */
  readonly inputs: readonly string[]
  initialise(): Promise<unknown>
}

/** Only Headrace's own tests set this variable, so `headrace demo` leaves no templates on a user's machine. */
export const templatesFolder = (): string | undefined => process.env['TEST_SERVER_TEMPLATES'] || undefined

/** `data` must be empty. `owner` is the operating system user that the server runs as. */
export async function fillDataFolder(data: string, template: DataTemplate, owner: OsUser = {}): Promise<void> {
  const path = templatePath(template)
  if (path !== null && existsSync(path)) {
    await copy(path, data)
    if (owner.uid !== undefined) await run('chown', ['-R', `${owner.uid}:${owner.gid}`, data])
    return
  }
  // The template is not initialised directly, because the server's user may have no access to the folder of templates.
  await template.initialise()
  // The server works without a template. Saving fails if the folder is read-only, or if another process was first.
  if (path !== null) await saveTemplate(data, path).catch(() => {})
}

function templatePath({ folder, program, inputs }: DataTemplate): string | null {
  if (folder === undefined) return null
  const path = realpathSync(program)
  const { size, mtimeMs } = statSync(path)
  const digest = createHash('sha256').update(JSON.stringify([path, size, mtimeMs, inputs]))
  return join(folder, `${basename(path)}-${digest.digest('hex').slice(0, 16)}`)
}

async function saveTemplate(data: string, path: string): Promise<void> {
  mkdirSync(join(path, '..'), { recursive: true })
  const draft = mkdtempSync(`${path}-`)
  try {
    await copy(data, draft)
    renameSync(draft, path)
  } finally {
    await rm(draft, { recursive: true, force: true })
  }
}

/** The program `cp` is several times faster than `fs.cp` on the thousand files of a PostgreSQL cluster. */
const copy = (from: string, to: string): Promise<unknown> => run('cp', ['-R', `${from}/.`, to])
