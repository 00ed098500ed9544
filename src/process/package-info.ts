/**
 * Describes the installed `headrace` package: its root folder, its version and its entry points. Loading this file
 * reads nothing from the package's folder, because a user's bundle runs without that folder.
 */
import { existsSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { HeadraceError } from '../std/errors/errors.ts'
import { here } from './here.cjs'
import { packageDocument } from './package-document.cjs'

export const version = packageDocument.version

/** True if a bundler has copied this copy of Headrace into a user's program. */
export const isBundled = here === null

/** Throws 'app-invalid' in a user's bundle. */
export function packageRoot(): string {
  for (let folder = codeFolder(); folder !== dirname(folder); folder = dirname(folder)) {
    const file = join(folder, 'package.json')
    if (existsSync(file) && (JSON.parse(readFileSync(file, 'utf8')) as { name?: string }).name === 'headrace') return folder
  }
  throw bundledError()
}

/** Returns the main file of the command line. It is used to start the command line again in another process. */
export function mainFile(): string {
  return join(packageRoot(), 'dist/cli/main.js')
}

/**
 * Maps names such as 'headrace/sqlite' to the running installation, so that an app imports the same modules as the
 * command line.
 */
export function entryFiles(): Record<string, string> {
  const [code, extension] = [codeFolder(), codeExtension()]
  const files: Record<string, string> = {}
  for (const [subpath, target] of Object.entries(packageDocument.exports)) {
    const file = typeof target === 'string' ? target : (target.node ?? target.default)
    if (!file.startsWith('./dist/bundle/')) continue
    files[packageDocument.name + subpath.slice(1)] = join(code, file.slice('./dist/bundle/'.length).replace(/\.js$/, extension))
  }
  return files
}

/** Returns the folder of the running code: `src`, `dist` or `dist/bundle`. */
function codeFolder(): string {
  if (here === null) throw bundledError()
  return dirname(here)
}

function codeExtension(): string {
  return existsSync(join(codeFolder(), 'entries/index.js')) ? '.js' : '.ts'
}

function bundledError(): HeadraceError {
  return new HeadraceError(
    'app-invalid',
    "Headrace is bundled into this program, so it cannot start the processes for an app's file. Keep the package 'headrace' external, or pass the app object instead of its file.",
  )
}
