/**
 * Finds and reads the tsconfig.json that applies to a source file, without the TypeScript compiler. The compiler is
 * often not installed in production, and takes longer to load than a node takes to start.
 *
 * A configuration that cannot be read is not an error here, because most apps need nothing from it. For example,
 * `extends` may name a development dependency.
 */
import { createRequire } from 'node:module'
import { dirname, join, resolve, sep } from 'node:path'
import type { TsConfigJson } from 'get-tsconfig'
import { errorMessage } from '../../std/errors/thrown-values.ts'

/** Paths are relative to the configuration's file. */
export type CompilerOptions = TsConfigJson.CompilerOptions

export interface Tsconfig {
  readonly file: string
  readonly options: CompilerOptions
  readonly references: readonly string[]
  /** Says why the file, or a file that it extends, cannot be read. The configuration is then empty. */
  readonly problem: string | null
  includes(source: string): boolean
  /** Returns the absolute paths that `paths` and `baseUrl` give for an imported name. */
  targetsOf(name: string): string[]
}

/** Loaded on first use, so that the edge process and subcommands that load no app start without it. */
const library = (): typeof import('get-tsconfig') => createRequire(import.meta.url)('get-tsconfig')

/** Reads each configuration only once. */
export class Tsconfigs {
  readonly #byFile = new Map<string, Tsconfig>()
  readonly #searches = new Map<string, string>()

  /**
   * Returns the nearest configuration above a source file. If that configuration leaves the file to one of its
   * `references`, returns the referenced configuration. Installed packages have no configuration.
   */
  of(source: string): Tsconfig | null {
    const file = resolve(source)
    if (file.includes(`${sep}node_modules${sep}`)) return null
    const found = ['tsconfig.json', 'jsconfig.json'].flatMap((name) => library().findTsconfig(dirname(file), name, this.#searches) ?? [])
    const [nearestFile] = found.toSorted((a, b) => dirname(b).length - dirname(a).length)
    if (nearestFile === undefined) return null
    const nearest = this.#read(resolve(nearestFile))
    if (nearest.includes(file)) return nearest
    const references = nearest.references.map((each) => this.#read(each))
    // A reference that cannot be read may be the one that includes the file.
    return references.find((each) => each.includes(file)) ?? references.find(({ problem }) => problem !== null) ?? nearest
  }

  #read(file: string): Tsconfig {
    return this.#byFile.getOrInsertComputed(file, () => readTsconfig(file))
  }
}

function readTsconfig(file: string): Tsconfig {
  const { createPathsMatcher, parseTsconfig } = library()
  try {
    const config = parseTsconfig(file)
    // A project also has the files that its included files import, so only the part before the first wildcard is compared.
    const patterns = [...(config.files ?? []), ...(config.include ?? (config.files === undefined ? ['.'] : []))]
    const included = patterns.map((pattern) => resolve(dirname(file), pattern.replace(/[^\\/]*[*?].*/, '')))
    const references = (config.references ?? []).map(({ path }) => (path.endsWith('.json') ? path : join(path, 'tsconfig.json')))
    return {
      file,
      options: config.compilerOptions ?? {},
      references: references.map((path) => resolve(dirname(file), path)),
      problem: null,
      includes: (source) => included.some((path) => source === path || source.startsWith(path + sep)),
      targetsOf: createPathsMatcher({ path: file, config }) ?? (() => []),
    }
  } catch (error) {
    const problem = `${file} cannot be read (${errorMessage(error)})`
    return { file, options: {}, references: [], problem, includes: () => false, targetsOf: () => [] }
  }
}
