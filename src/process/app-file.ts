/** Loads the file of an app, TypeScript or JavaScript, and finds the app in it. */
import { existsSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import type { JitiOptions } from 'jiti'
import type { App } from '../app/contract.ts'
import { entryFiles } from './package.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { claimFolder } from '../std/os/private-files.ts'
import { errorMessage, isError, textFieldOf } from '../std/errors/thrown.ts'

/** The whole path of a file. Throws 'file-missing'. */
export function resolveExistingFile(file: string): string {
  const path = resolve(file)
  if (!existsSync(path)) throw new HeadraceError('file-missing', `There is no file ${path}.`)
  return path
}

/** `headrace` and its subpaths are those of the running code, whatever is installed beside the file: one copy in the process. */
async function importModule(path: string, options: JitiOptions = {}): Promise<Readonly<Record<string, unknown>>> {
  // With `import`, Node would first scan jiti's bundle for its exports, which takes four times as long as running it.
  const { createJiti } = createRequire(import.meta.url)('jiti') as typeof import('jiti')
  const jiti = createJiti(import.meta.url, { alias: entryFiles(), fsCache: cacheFolder(), interopDefault: false, ...options })
  return jiti.import<Record<string, unknown>>(path)
}

/** Where compiled code is kept. The folder that jiti would choose is shared by all users: they could read the app, and plant code in it. */
function cacheFolder(): string | false {
  if (/^(?:false|0)$/.test(process.env['JITI_FS_CACHE'] ?? process.env['JITI_CACHE'] ?? '')) return false
  const folder = join(tmpdir(), `headrace-compiled-${process.geteuid?.() ?? 0}`)
  return claimFolder(folder) && folder
}

/**
 * Runs a program of the user, and throws what that throws. JavaScript and its imports are left to Node:
 * when such a file throws, jiti would run it a second time in its own way.
 */
export async function runProgram(path: string): Promise<void> {
  await importModule(path, { extensions: ['.ts', '.tsx', '.mts', '.cts'], interopDefault: true })
}

/** Imports a file that only defines things. Throws 'file-missing', 'file-failed', and what a definition in the file throws. */
export async function importFile(file: string): Promise<Readonly<Record<string, unknown>>> {
  const path = resolveExistingFile(file)
  try {
    return await importModule(path)
  } catch (error) {
    if (HeadraceError.is(error)) throw new HeadraceError(error.code, `${file}: ${error.message}`)
    throw new HeadraceError('file-failed', `${file} cannot be loaded: ${describeLoadError(error)}`)
  }
}

/** The app that a file exports: its default export, or the one named `app`. Throws 'app-missing' too. */
export async function loadApp(file: string): Promise<App> {
  const exported = await importFile(file)
  const app = appOf(exported)
  if (app !== null) return app
  const names = Object.keys(exported).join(', ')
  throw new HeadraceError(
    'app-missing',
    `${file} exports no app${names === '' ? '' : ` (it exports ${names})`}. End the file with: export default defineApp({ … })`,
  )
}

/** The app among what a module exports; null when there is none. */
export function appOf(exported: Readonly<Record<string, unknown>>): App | null {
  return [exported['default'], exported['app']].find(isApp) ?? null
}

function isApp(value: unknown): value is App {
  return typeof value === 'object' && value !== null && (value as { kind?: unknown }).kind === 'headrace-app'
}

/** The message and the place: the first lines of the stack that are the user's. For a package that is missing, how to get it. */
function describeLoadError(error: unknown): string {
  const message = errorMessage(error)
  if (!isError(error)) return message
  const [, missing, subpath] = /^Cannot find (?:module|package) '((?:@[^/']+\/)?[^./'][^/']*)(\/)?/.exec(message) ?? []
  // '@/db' and 'src/db' are no packages, and whoever installs them gets a stranger's.
  if (missing !== undefined && (/^(?:@$|[~#])/.test(missing) || (subpath !== undefined && existsSync(missing))))
    return `${message.split('\n')[0]}. The paths and baseUrl of tsconfig.json are not supported. Import the module by a relative path.`
  if (missing !== undefined) return `the package ${missing} is missing: npm install ${missing}`
  const stackLines = textFieldOf(error, 'stack')
    .split('\n')
    .filter((line) => /^\s+at /.test(line) && !/node:|node_modules/.test(line))
  return [`${textFieldOf(error, 'name')}: ${message}`, ...stackLines.slice(0, 5)].join('\n')
}
