/**
 * Detects changes in a program's source files. The watched files are the entry file, its imports outside node_modules,
 * the .sql files that these files mention, their tsconfig.json, and package.json, which changes when a package is
 * installed. Files that the program writes are not watched, so the program never triggers its own restart.
 *
 * Imports are found by searching the source text, because a program that fails to load must also be watched. An import
 * inside a comment causes at worst an unnecessary restart.
 *
 * The files are polled for their timestamps instead of using the operating system's notifications. Polling also works
 * when an editor replaces a file, and in a folder that is mounted into a container.
 */
import { readFileSync, realpathSync, statSync } from 'node:fs'
import { dirname, resolve, sep } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { createJiti } from 'jiti'
import { jsxPragmas } from '../../../process/loader/jsx.ts'
import { aliasPatternOf, resolveAlias, sourceExtensions } from '../../../process/loader/path-aliases.ts'
import { type Tsconfig, Tsconfigs } from '../../../process/loader/tsconfig.ts'
import { entryFiles } from '../../../process/package-info.ts'

/** The files that are closest to the entry file in the import graph take priority. */
const filesMax = 5_000
/** A file above this size is assumed to be a bundle or data, and is not searched for imports. */
const searchedBytesMax = 2 * 1024 ** 2

const importPattern = /\b(?:from|import|require)\s{0,80}(?:\(\s{0,80})?["'`]([^"'`\n\0]{1,500})["'`]/g
const sqlFilePattern = /["'`]([^"'`\n\0]{1,500}\.sql)["'`]/g
const fileWritePattern = /\b(?:writeFile|appendFile|createWriteStream)/

/** The .sql files are omitted if the source contains a call that writes files, because the program might write them. */
export function findReferences(text: string): { readonly imports: string[]; readonly sql: string[] } {
  const all = (pattern: RegExp): string[] => [...new Set(Array.from(text.matchAll(pattern), ([, name = '']) => name))]
  return { imports: all(importPattern), sql: fileWritePattern.test(text) ? [] : all(sqlFilePattern) }
}

interface SourceFile {
  /** A string that changes whenever the file is written. Empty if the file does not exist. */
  readonly fingerprint: string
  readonly dependencies: readonly string[]
  /** True if the file has a relative import or a path alias whose target does not exist yet. */
  readonly hasUnresolvedImports: boolean
}

export class SourceFiles {
  readonly #roots: readonly string[]
  readonly #jiti = createJiti(process.cwd(), { fsCache: false, extensions: sourceExtensions })
  readonly #headraceEntries = entryFiles()
  #known: ReadonlyMap<string, SourceFile> = new Map()

  constructor(file: string) {
    this.#roots = [resolve(file), resolve('package.json')]
    this.detectChanges()
  }

  /** Returns the files that were modified, created or deleted since the previous call. */
  detectChanges(): string[] {
    const before = this.#known
    const known = new Map<string, SourceFile>()
    // A deleted file may have been renamed to another extension, and a changed JSON file may give an alias another target.
    const mustResolveAll = [...before].some(([file, { fingerprint }]) =>
      file.endsWith('.json') ? fingerprintOf(file) !== fingerprint : fingerprint !== '' && fingerprintOf(file) === '',
    )
    const configs = new Tsconfigs()
    const files = new Set(this.#roots)
    for (const file of files) {
      const [stamp, old] = [fingerprintOf(file), before.get(file)]
      const source =
        old?.fingerprint === stamp && !old.hasUnresolvedImports && !mustResolveAll ? old : this.#read(file, stamp, configs.of(file))
      known.set(file, source)
      for (const next of source.dependencies) if (files.size < filesMax) files.add(next)
    }
    this.#known = known
    return [...new Set([...before.keys(), ...known.keys()])].filter(
      (file) => before.get(file)?.fingerprint !== known.get(file)?.fingerprint,
    )
  }

  #read(file: string, fingerprint: string, config: Tsconfig | null): SourceFile {
    const text = readSourceText(file)
    const { imports, sql } = findReferences(text)
    const jsxImportSource = jsxPragmas(file, text, config?.options)?.['jsxImportSource']
    if (jsxImportSource !== undefined) imports.push(`${jsxImportSource}/jsx-runtime`)
    const found = imports
      .filter((name) => !Object.hasOwn(this.#headraceEntries, name))
      .map((name) => ({ name, file: this.#resolve(name, file, config) }))
    return {
      fingerprint,
      dependencies: [
        ...found.flatMap((each) => each.file ?? []),
        ...(file.endsWith('.json') || config === null ? [] : [config.file]),
        ...sql.flatMap((name) => [resolve(dirname(file), name), resolve(name)]),
      ].filter((each) => !each.includes(`${sep}node_modules${sep}`)),
      hasUnresolvedImports: found.some(
        (each) => each.file === null && (/^[.#]/.test(each.name) || aliasPatternOf(each.name, config) !== undefined),
      ),
    }
  }

  /**
   * Resolves like the module loader. Symbolic links are followed, so a package of the same workspace lies outside
   * node_modules.
   */
  #resolve(name: string, from: string, config: Tsconfig | null): string | null {
    try {
      const aliased = resolveAlias(name, from, config, 'import')
      if (aliased !== null) return realpathSync(aliased)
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
