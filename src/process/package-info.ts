/** Describes the installed `headrace` package: its root folder, its version and its entry points. */
import { existsSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { here } from './here.cjs'

interface PackageDocument {
  readonly name: string
  readonly version: string
  readonly exports: Readonly<Record<string, string | { readonly default: string }>>
}

export const packageRoot = findRoot(here)
const packageDocument = JSON.parse(readFileSync(join(packageRoot, 'package.json'), 'utf8')) as PackageDocument
export const version = packageDocument.version

const extension = existsSync(join(here, '../index.js')) ? '.js' : '.ts'

/** The main file of the command line. It is used to start the command line again in another process. */
export const mainFile = join(here, `../cli/main${extension}`)

/**
 * Maps import names such as 'headrace' and 'headrace/sqlite' to the files of the running installation. With this map,
 * an app imports the same module instances that the command line uses.
 */
export function entryFiles(): Record<string, string> {
  const code = join(here, '..')
  const files: Record<string, string> = {}
  for (const [subpath, target] of Object.entries(packageDocument.exports)) {
    const file = typeof target === 'string' ? target : target.default
    if (!file.startsWith('./dist/')) continue
    files[packageDocument.name + subpath.slice(1)] = join(code, file.slice('./dist/'.length).replace(/\.js$/, extension))
  }
  return files
}

function findRoot(from: string): string {
  for (let folder = from; ; folder = dirname(folder)) {
    const file = join(folder, 'package.json')
    if (existsSync(file) && (JSON.parse(readFileSync(file, 'utf8')) as { name?: string }).name === 'headrace') return folder
    if (folder === dirname(folder)) throw new Error(`${from} is not inside the package 'headrace'`)
  }
}
