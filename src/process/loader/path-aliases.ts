/**
 * Resolves path aliases as tsc does: `paths` and `baseUrl` of tsconfig.json, and `imports` of package.json. A
 * declaration file is never a result, because it has no code. Such an import is left to the installed package.
 */
import { readFileSync, statSync } from 'node:fs'
import { isBuiltin } from 'node:module'
import { dirname, isAbsolute, join, resolve, sep } from 'node:path'
import type { Tsconfig } from './tsconfig.ts'

/** The extensions that jiti loads by default, in its order, and `.jsx`. */
export const sourceExtensions = ['.js', '.mjs', '.cjs', '.ts', '.tsx', '.mts', '.cts', '.mtsx', '.ctsx', '.jsx']

/** Selects a condition in the `imports` of package.json. */
export type ImportKind = 'import' | 'require'

/** Returns the source file that an alias names, or null if the name is not an alias of an existing file. */
export function resolveAlias(name: string, importer: string, config: Tsconfig | null, kind: ImportKind): string | null {
  // jiti finds `mail.ts` under the name `./mail.js`, but not `mail.tsx`.
  if (/^\.\.?\/.*\.js$/.test(name)) return findJsxFile(resolve(dirname(importer), name))
  if (/^\.\.?(?:\/|$)|^(?:file|data):/.test(name) || isAbsolute(name) || isBuiltin(name)) return null
  const mapped = (config?.targetsOf(name) ?? []).map((path) => resolve(path))
  const candidates = [
    // An alias such as "*": ["node_modules/*"] names the package itself, which Node.js resolves by its `exports`.
    ...mapped.filter((path) => !path.endsWith(join(sep, 'node_modules', name))),
    ...(name.startsWith('#') ? matchImports(name, importer, config, kind) : []),
  ]
  return candidates.map(findModule).find((file) => file !== undefined) ?? null
}

/** Returns the pattern in `paths` that matches a name. */
export function aliasPatternOf(name: string, config: Tsconfig | null): string | undefined {
  return bestMatch(name, Object.keys(config?.options.paths ?? {}))?.pattern
}

/** Returns the paths that `imports` in the nearest package.json gives for a name. The source of a compiled file comes first. */
function matchImports(name: string, importer: string, config: Tsconfig | null, kind: ImportKind): string[] {
  let folder = dirname(importer)
  while (!isFile(join(folder, 'package.json')) && folder !== dirname(folder)) folder = dirname(folder)
  const imports = readPackageJson(folder).imports ?? {}
  const match = bestMatch(name, Object.keys(imports))
  if (match === null) return []
  const conditions = ['types', 'node', kind, 'default', ...(config?.options.customConditions ?? [])]
  const targetsOf = (value: unknown): string[] => {
    if (typeof value === 'string') return [value]
    return Object.entries(value ?? {}).flatMap(([key, each]) => (Array.isArray(value) || conditions.includes(key) ? targetsOf(each) : []))
  }
  const targets = targetsOf(imports[match.pattern])
  const absolute = (path: string | undefined): string | undefined => path && resolve(dirname(config?.file ?? ''), path)
  const outDir = absolute(config?.options.outDir)
  const rootDir = absolute(config?.options.rootDir)
  // A target that is a package is left to Node.js, and so are all targets after it.
  const firstPackage = targets.findIndex((target) => !target.startsWith('./'))
  return targets.slice(0, firstPackage === -1 ? undefined : firstPackage).flatMap((target) => {
    const path = resolve(folder, match.substitute(target))
    if (!outDir || !path.startsWith(outDir + sep)) return [path]
    const compiled = path.slice(outDir.length).replace(/\.d\.([cm]?)ts$/, '.$1js')
    return [...(rootDir ? [rootDir] : [folder, join(folder, 'src')]).map((root) => join(root, compiled)), path]
  })
}

/** Selects the pattern that equals the name, or else the matching pattern with the longest text before its star. */
function bestMatch(name: string, patterns: readonly string[]): { pattern: string; substitute(target: string): string } | null {
  if (patterns.includes(name)) return { pattern: name, substitute: (target) => target }
  const [best] = patterns
    .filter((pattern) => pattern.includes('*'))
    .map((pattern) => ({ pattern, prefix: pattern.slice(0, pattern.indexOf('*')), suffix: pattern.slice(pattern.indexOf('*') + 1) }))
    .filter(({ pattern, prefix, suffix }) => name.length >= pattern.length - 1 && name.startsWith(prefix) && name.endsWith(suffix))
    .toSorted((a, b) => b.prefix.length - a.prefix.length)
  if (best === undefined) return null
  const star = name.slice(best.prefix.length, name.length - best.suffix.length)
  return { pattern: best.pattern, substitute: (target) => target.replaceAll('*', () => star) }
}

/** Returns the file that a path names: the file itself, the main file of a folder's package.json, or a folder's index. */
function findModule(path: string): string | undefined {
  const mainFiles = (): string[] => {
    const { types, main } = readPackageJson(path)
    return [types, main].flatMap((each) => (typeof each === 'string' ? [resolve(path, each)] : []))
  }
  return findFile(path) ?? [...mainFiles(), join(path, 'index')].map(findFile).find((file) => file !== undefined)
}

/** Adds or replaces the extension of a path. TypeScript takes priority over JavaScript, which may be its stale output. */
function findFile(path: string): string | undefined {
  const candidates = [
    path.replace(/\.([cm]?)jsx?$/, '.$1ts'),
    path.replace(/\.jsx?$/, '.tsx'),
    path,
    path.replace(/\.js$/, '.jsx'),
    ...['.ts', '.tsx', '.js', '.jsx'].map((extension) => path + extension),
  ]
  return candidates.find((file) => /(?<!\.d)\.[cm]?tsx?$|\.(?:[cm]?js|jsx|json)$/.test(file) && isFile(file))
}

function findJsxFile(path: string): string | null {
  const file = isFile(path) ? undefined : findFile(path)
  return file?.endsWith('x') ? file : null
}

function isFile(path: string): boolean {
  try {
    return statSync(path, { throwIfNoEntry: false })?.isFile() === true
  } catch {
    return false
  }
}

function readPackageJson(folder: string): { types?: unknown; main?: unknown; imports?: Readonly<Record<string, unknown>> } {
  const file = join(folder, 'package.json')
  return isFile(file) ? (JSON.parse(readFileSync(file, 'utf8').trim()) as object) : {}
}
