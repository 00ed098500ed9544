/** Reads the files of the repository, for the tests that enforce the repository's conventions. */
import { readdirSync, readFileSync } from 'node:fs'
import path from 'node:path'
import { fileURLToPath } from 'node:url'

export const root = fileURLToPath(new URL('../..', import.meta.url))

export interface SourceFile {
  /** The path relative to the repository root, with forward slashes. */
  readonly name: string
  readonly text: string
}

/** Returns the path and contents of every file in a folder and its subfolders, except node_modules. */
export function filesOf(folder: string): SourceFile[] {
  return readdirSync(path.join(root, folder), { withFileTypes: true }).flatMap((entry) => {
    const name = `${folder}/${entry.name}`
    if (entry.name === 'node_modules') return []
    return entry.isDirectory() ? filesOf(name) : [{ name, text: readFileSync(path.join(root, name), 'utf8') }]
  })
}

/** Returns the TypeScript files in `src`, without tests and benchmarks. */
export function sources(): SourceFile[] {
  const found = filesOf('src').filter(({ name }) => name.endsWith('.ts') && !/\.(test|test-d|bench)\.ts$/.test(name))
  if (found.length === 0) throw new Error('no source was found: these tests would hold nothing')
  return found
}

export const packageJson = JSON.parse(readFileSync(path.join(root, 'package.json'), 'utf8')) as {
  readonly version: string
  readonly exports: Readonly<Record<string, string | { readonly node?: string; readonly default: string }>>
}
