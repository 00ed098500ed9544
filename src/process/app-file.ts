/** Loads an app's TypeScript or JavaScript file, and finds the app among its exports. */
import { existsSync } from 'node:fs'
import { resolve } from 'node:path'
import type { App } from './app-contract.ts'
import { CompileError } from './loader/decorator-compiler.ts'
import { importModule } from './loader/import-module.ts'
import { explainMissingModule } from './loader/missing-module.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage, fieldOf, isError, textFieldOf } from '../std/errors/thrown-values.ts'

/** Returns the absolute path. Throws 'file-missing'. */
export function resolveExistingFile(file: string): string {
  const path = resolve(file)
  if (!existsSync(path)) throw new HeadraceError('file-missing', `There is no file ${path}.`)
  return path
}

/**
 * Runs a user's program, and rethrows its errors. Node loads JavaScript files and their imports natively, because jiti
 * would run such a file a second time with its own loader if the file threw an error.
 */
export async function runProgram(path: string): Promise<void> {
  await importModule(path, { extensions: ['.ts', '.tsx', '.mts', '.cts', '.jsx'], interopDefault: true })
}

/** For a file with only definitions. Throws 'file-missing', 'file-failed', or the Headrace error that a definition throws. */
export async function importFile(file: string): Promise<Readonly<Record<string, unknown>>> {
  const path = resolveExistingFile(file)
  try {
    return await importModule(path)
  } catch (error) {
    if (HeadraceError.is(error)) throw new HeadraceError(error.code, `${file}: ${error.message}`)
    throw new HeadraceError('file-failed', `${file} cannot be loaded: ${describeLoadError(error, path)}`)
  }
}

/** The app is the file's default export, or its export `app`. Throws 'app-missing', or an error of `importFile`. */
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

/** Returns null if the module exports no app. Throws 'app-invalid' if the module bundles Headrace. */
export function appOf(exported: Readonly<Record<string, unknown>>): App | null {
  // Node.js presents all exports of a CommonJS file as its default export. Compilers and bundlers produce such files.
  const commonJs = exported['default']
  const app = [commonJs, exported['app'], fieldOf(commonJs, 'default'), fieldOf(commonJs, 'app')].find(isApp) ?? null
  if (fieldOf(app, 'isBundled') === true)
    throw new HeadraceError(
      'app-invalid',
      "The app's file is a bundle that contains its own copy of Headrace. Keep the package 'headrace' external. With esbuild, pass --external:headrace.",
    )
  return app
}

function isApp(value: unknown): value is App {
  return typeof value === 'object' && value !== null && (value as { kind?: unknown }).kind === 'headrace-app'
}

/** Returns the message and the first stack frames in the user's code, or the remedy if a module is missing. */
function describeLoadError(error: unknown, path: string): string {
  const message = errorMessage(error)
  if (!isError(error)) return message
  if (error instanceof CompileError) return message
  const explanation = explainMissingModule(message, path)
  if (explanation !== null) return explanation
  const stackLines = textFieldOf(error, 'stack')
    .split('\n')
    .filter((line) => /^\s+at /.test(line) && !/node:|node_modules/.test(line))
  return [`${textFieldOf(error, 'name')}: ${message}`, ...stackLines.slice(0, 5)].join('\n')
}
