/**
 * Finds and reads the tsconfig.json that applies to a source file, without the TypeScript compiler. The compiler is
 * often not installed in production, and takes longer to load than a node takes to start.
 *
 * A configuration that cannot be read is not an error here, because most apps need nothing from it. For example,
 * `extends` may name a development dependency.
 */
import { readFileSync, statSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, isAbsolute, join, resolve, sep } from 'node:path'
import { errorMessage } from '../../std/errors/thrown-values.ts'

/** All paths are absolute, except for the targets in `paths`. */
export interface CompilerOptions {
  readonly baseUrl?: string | null
  readonly paths?: Readonly<Record<string, readonly string[]>> | null
  /** The folder of the file that sets `paths`. Without `baseUrl`, the targets are relative to this folder. */
  readonly pathsFolder?: string
  readonly rootDir?: string | null
  readonly outDir?: string | null
  readonly customConditions?: readonly string[] | null
  readonly experimentalDecorators?: boolean | null
  readonly jsx?: string | null
  readonly jsxImportSource?: string | null
  readonly jsxFactory?: string | null
  readonly jsxFragmentFactory?: string | null
}

export interface Tsconfig {
  readonly file: string
  /** The file itself, and every file that it extends. */
  readonly chain: readonly string[]
  readonly options: CompilerOptions
  /** The absolute patterns of `files` and `include`. */
  readonly files?: readonly string[]
  readonly include?: readonly string[]
  readonly references: readonly string[]
  /** Says why a file of the chain cannot be read. `options` then lacks the options of that file. */
  readonly problem: string | null
}

interface TsconfigDocument {
  readonly extends?: string | readonly string[]
  readonly compilerOptions?: CompilerOptions
  readonly files?: readonly string[]
  readonly include?: readonly string[]
  readonly references?: readonly { readonly path: string }[]
}

/** Reads each configuration only once. */
export class Tsconfigs {
  readonly #byFile = new Map<string, Tsconfig>()
  readonly #nearestByFolder = new Map<string, string | null>()

  /**
   * Returns the nearest configuration above a source file. If that configuration leaves the file to one of its
   * `references`, returns the referenced configuration. Installed packages have no configuration.
   */
  of(source: string): Tsconfig | null {
    const file = resolve(source)
    const nearestFile = file.includes(`${sep}node_modules${sep}`) ? null : this.#nearest(dirname(file))
    if (nearestFile === null) return null
    const nearest = this.#read(nearestFile)
    if (includes(nearest, file)) return nearest
    return nearest.references.map((each) => this.#read(each)).find((each) => includes(each, file)) ?? nearest
  }

  #nearest(folder: string): string | null {
    let found = this.#nearestByFolder.get(folder)
    if (found === undefined) {
      found = ['tsconfig.json', 'jsconfig.json'].map((name) => join(folder, name)).find(isFile)
      found ??= folder === dirname(folder) ? null : this.#nearest(dirname(folder))
      this.#nearestByFolder.set(folder, found)
    }
    return found
  }

  #read(file: string): Tsconfig {
    const config = this.#byFile.get(file) ?? readTsconfig(file, [])
    this.#byFile.set(file, config)
    return config
  }
}

export function isFile(path: string): boolean {
  try {
    return statSync(path, { throwIfNoEntry: false })?.isFile() === true
  } catch {
    return false
  }
}

/** Returns true if a pattern of the configuration may match the file. Only the part before the first wildcard is compared. */
function includes({ file, files, include }: Tsconfig, source: string): boolean {
  const folders = (include ?? (files === undefined ? [dirname(file)] : [])).map((pattern) => pattern.replace(/[\\/][^\\/]*[*?].*/, ''))
  return [...(files ?? []), ...folders].some((path) => source === path || source.startsWith(path + sep))
}

/** Reads a configuration and the files that it extends. `extendedBy` lists the files that led here, the project's own file first. */
function readTsconfig(file: string, extendedBy: readonly string[]): Tsconfig {
  let merged: Tsconfig = { file, chain: [file], options: {}, references: [], problem: null }
  try {
    if (extendedBy.includes(file)) throw new Error('the file extends itself')
    const document = parseJsonWithComments(readFileSync(file, 'utf8'), dirname(extendedBy[0] ?? file))
    if (typeof document !== 'object' || document === null) throw new Error('it must contain a JSON object, such as {}')
    for (const name of [document.extends ?? []].flat()) {
      const baseFile = resolveExtends(name, file)
      const base = baseFile === null ? null : readTsconfig(baseFile, [...extendedBy, file])
      merged = {
        ...merged,
        ...base,
        file,
        chain: [...merged.chain, ...(base?.chain ?? [])],
        options: { ...merged.options, ...base?.options },
        problem: merged.problem ?? (base === null ? `${file} extends '${name}', which does not exist` : base.problem),
      }
    }
    const absolute = (path: string): string => resolve(dirname(file), path)
    const own = document.compilerOptions ?? {}
    const folders = (['baseUrl', 'rootDir', 'outDir'] as const).flatMap((name) =>
      typeof own[name] === 'string' ? [[name, absolute(own[name])]] : [],
    )
    return {
      ...merged,
      options: { ...merged.options, ...own, ...(Object.fromEntries(folders) as object), ...(own.paths && { pathsFolder: dirname(file) }) },
      ...(document.files && { files: document.files.map(absolute) }),
      ...(document.include && { include: document.include.map(absolute) }),
      references: (document.references ?? []).map(({ path }) => absolute(path.endsWith('.json') ? path : join(path, 'tsconfig.json'))),
    }
  } catch (error) {
    return { ...merged, problem: `${file} cannot be read: ${errorMessage(error)}` }
  }
}

/** Parses JSON with comments and trailing commas, and replaces the variable `configDir` at the start of a string. */
function parseJsonWithComments(text: string, configDir: string): TsconfigDocument {
  const json = text
    .replace(/("(?:[^"\\\n]|\\.)*")|\/\/[^\n]*|\/\*.*?\*\/|^\uFEFF/gs, '$1')
    .replace(/("(?:[^"\\\n]|\\.)*")|,(?=\s*[}\]])/g, '$1')
  return JSON.parse(json.trim() || '{}', (_name, value: unknown) =>
    typeof value === 'string' ? value.replace(/^\$\{configDir\}/, () => configDir) : value,
  ) as TsconfigDocument
}

function resolveExtends(name: string, from: string): string | null {
  if (/^\.\.?(?:[\\/]|$)/.test(name) || isAbsolute(name))
    return [name, `${name}.json`, `${name}/tsconfig.json`].map((each) => resolve(dirname(from), each)).find(isFile) ?? null
  const require = createRequire(from)
  for (const candidate of [name, `${name}/tsconfig.json`]) {
    try {
      const file = require.resolve(candidate)
      if (file.endsWith('.json')) return file
    } catch {
      // Try the next spelling.
    }
  }
  return null
}
