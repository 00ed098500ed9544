/**
 * Plants a fault (a deliberate bug) in a copy of the build, to check that a test detects the fault. A fault is a list
 * of exact text replacements. test/structure/planted.test.ts checks on every run that each replacement still applies.
 */
import { execFileSync } from 'node:child_process'
import { cpSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

/** A file in `dist`, a text that occurs in that file exactly once, and the replacement of that text. */
export type Edit = readonly [file: string, from: string, to: string]

const root = fileURLToPath(new URL('../..', import.meta.url))

/** Returns the new text of each edited file, and writes nothing. Throws if an edit no longer applies. */
export function editedFiles(edits: readonly Edit[], dist = join(root, 'dist')): Map<string, string> {
  const files = new Map<string, string>()
  for (const [file, from, to] of edits) {
    const parts = (files.get(file) ?? readFileSync(join(dist, file), 'utf8')).split(from)
    if (parts.length !== 2)
      throw new Error(`The planted fault is out of date: dist/${file} contains this text ${parts.length - 1} times, not once: ${from}`)
    files.set(file, parts.join(to))
  }
  return files
}

/** Copies the package into an empty folder, applies the edits to the copy, and returns the path of the copy's `dist`. The copy has no bundle. */
export function plantedBuild(folder: string, edits: readonly Edit[], dist = join(root, 'dist')): string {
  const copy = join(folder, 'dist')
  cpSync(dist, copy, {
    recursive: true,
    filter: (path) => path !== join(dist, 'bundle') && path !== join(dist, 'types') && !path.endsWith('.d.ts'),
  })
  cpSync(join(root, 'package.json'), join(folder, 'package.json'))
  symlinkSync(join(root, 'node_modules'), join(folder, 'node_modules'))
  for (const [file, text] of editedFiles(edits, dist)) writeFileSync(join(copy, file), text)
  return copy
}

/** Bundles a build that contains a planted fault, so that the build can run a node. Returns the path of the build's command-line script. */
export function bundledMain(dist: string): string {
  execFileSync(process.execPath, [join(root, 'scripts/bundle.mjs'), join(dist, '..')])
  return join(dist, 'cli/main.js')
}
