/**
 * The files that a program is made of: its own, what that imports outside of
 * node_modules, the .sql files that they name, and package.json, which an
 * installation changes. What the program writes is not among them, so it never
 * restarts itself.
 *
 * Imports are found in the text, since a program that cannot be loaded must be
 * watched too. One that stands in a comment costs a needless restart at most.
 * Files are asked for their times, not watched by the system: that also works
 * when an editor replaces a file, and in a folder that a container has mounted.
 */
import { readFileSync, realpathSync, statSync } from 'node:fs'
import { dirname, resolve, sep } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { createJiti } from 'jiti'
import { entryFiles } from '../../process/package.ts'

/** Files that are followed; the nearest to the program come first. */
const filesMax = 5_000
/** A larger file is a bundle or data, and is not searched for imports. */
const searchedBytesMax = 2 * 1024 ** 2

const importPattern = /\b(?:from|import|require)\s{0,80}(?:\(\s{0,80})?["'`]([^"'`\n\0]{1,500})["'`]/g
const sqlFilePattern = /["'`]([^"'`\n\0]{1,500}\.sql)["'`]/g
const fileWritePattern = /\b(?:writeFile|appendFile|createWriteStream)/

/** What a text imports, and the .sql files that it names, unless it may write them. */
export function findReferences(text: string): { readonly imports: string[]; readonly sql: string[] } {
  const all = (pattern: RegExp): string[] => [...new Set(Array.from(text.matchAll(pattern), ([, name = '']) => name))]
  return { imports: all(importPattern), sql: fileWritePattern.test(text) ? [] : all(sqlFilePattern) }
}

interface SourceFile {
  /** Differs whenever the file was written; empty when there is none. */
  readonly fingerprint: string
  readonly dependencies: readonly string[]
  /** Relative imports that lead to no file yet. */
  readonly hasUnresolvedImports: boolean
}

export class SourceFiles {
  readonly #roots: readonly string[]
  readonly #jiti = createJiti(process.cwd(), { fsCache: false })
  readonly #headraceEntries = entryFiles()
  #known: ReadonlyMap<string, SourceFile> = new Map()

  constructor(file: string) {
    this.#roots = [resolve(file), resolve('package.json')]
    this.detectChanges()
  }

  /** The files that were written, made or removed since the last look. */
  detectChanges(): string[] {
    const before = this.#known
    const known = new Map<string, SourceFile>()
    // A file that has gone may be back under another ending.
    const wasAnyRemoved = [...before].some(([file, { fingerprint }]) => fingerprint !== '' && fingerprintOf(file) === '')
    const files = new Set(this.#roots)
    for (const file of files) {
      const [stamp, old] = [fingerprintOf(file), before.get(file)]
      const source = old?.fingerprint === stamp && !old.hasUnresolvedImports && !wasAnyRemoved ? old : this.#read(file, stamp)
      known.set(file, source)
      for (const next of source.dependencies) if (files.size < filesMax) files.add(next)
    }
    this.#known = known
    return [...new Set([...before.keys(), ...known.keys()])].filter(
      (file) => before.get(file)?.fingerprint !== known.get(file)?.fingerprint,
    )
  }

  #read(file: string, fingerprint: string): SourceFile {
    const { imports, sql } = findReferences(readSourceText(file))
    const found = imports
      .filter((name) => !Object.hasOwn(this.#headraceEntries, name))
      .map((name) => ({ name, file: this.#resolve(name, file) }))
    return {
      fingerprint,
      dependencies: [
        ...found.flatMap((each) => each.file ?? []),
        ...sql.flatMap((name) => [resolve(dirname(file), name), resolve(name)]),
      ].filter((each) => !each.includes(`${sep}node_modules${sep}`)),
      hasUnresolvedImports: found.some((each) => each.file === null && each.name.startsWith('.')),
    }
  }

  /** As the loader finds it. A package of the same workspace is a link, and leads out of node_modules. */
  #resolve(name: string, from: string): string | null {
    try {
      return realpathSync(fileURLToPath(this.#jiti.esmResolve(name, { parentURL: pathToFileURL(from).href })))
    } catch {
      return null
    }
  }
}

function fingerprintOf(file: string): string {
  try {
    const { ino, size, mtimeMs, ctimeMs } = statSync(file)
    return `${ino} ${size} ${mtimeMs} ${ctimeMs}`
  } catch {
    return ''
  }
}

function readSourceText(file: string): string {
  try {
    return /\.[cm]?[jt]sx?$/.test(file) && statSync(file).size <= searchedBytesMax ? readFileSync(file, 'utf8') : ''
  } catch {
    return ''
  }
}
