/**
 * Imports a user's TypeScript or JavaScript module with jiti. By itself, jiti knows no path aliases, and treats every
 * decorator as a legacy decorator. So each file takes these steps:
 *
 * 1. If the file has decorators, the project's TypeScript compiler turns it into JavaScript.
 * 2. jiti removes the types, compiles JSX and rewrites the imports, and caches the result.
 * 3. If the file may use aliases, such as `./mail.js` for `mail.tsx`, it gets import functions that resolve them. This happens
 *    at run time, so that the cached code does not depend on tsconfig.json or on which files exist.
 */
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Jiti, JitiOptions, TransformOptions } from 'jiti'
import { claimFolder } from '../../std/os/private-files.ts'
import { entryFiles } from '../package-info.ts'
import { CompileError, DecoratorCompiler } from './decorator-compiler.ts'
import { withJsx } from './jsx.ts'
import { type ImportKind, resolveAlias, sourceExtensions } from './path-aliases.ts'
import { Tsconfigs } from './tsconfig.ts'

type Strip = (file: TransformOptions) => string

/** The name under which compiled code imports the function that adds aliases to its import functions. */
const aliasesModule = 'headrace:aliases'

/**
 * `headrace` and its subpaths resolve to the running copy, even if another version is installed, so that only one copy
 * is loaded.
 */
export async function importModule(path: string, options: JitiOptions = {}): Promise<Readonly<Record<string, unknown>>> {
  // With `import`, Node would first scan jiti's bundle for its exports, which takes four times as long as running it.
  const { createJiti } = createRequire(import.meta.url)('jiti') as typeof import('jiti')
  const [entries, configs, cache] = [entryFiles(), new Tsconfigs(), cacheFolder()]
  const shared = { interopDefault: false, extensions: sourceExtensions, ...options }
  const stripper = createJiti(import.meta.url, { ...shared, fsCache: cache && join(cache, 'stripped') })
  const strip: Strip = (file) => stripper.transform(withJsx(file, configs.of(file.filename ?? path)))
  const decorators = new DecoratorCompiler(path, cache)

  const addAliases = (importer: string, require: Jiti, load: Jiti['import'], resolveUrl: Jiti['esmResolve']): unknown[] => {
    const aliased =
      <Call extends (name: string, ...rest: never[]) => unknown>(call: Call, kind: ImportKind) =>
      (name: unknown, ...rest: never[]) => {
        const text = String(name)
        return call((Object.hasOwn(entries, text) ? null : resolveAlias(text, importer, configs.of(importer), kind)) ?? text, ...rest)
      }
    const resolve = Object.assign(aliased(require.resolve, 'require'), require.resolve)
    return [Object.assign(aliased(require, 'require'), require, { resolve }), aliased(load, 'import'), aliased(resolveUrl, 'import')]
  }

  const transform = (file: TransformOptions): { code: string } => {
    const code = compile(file, strip, decorators, configs)
    const { paths, baseUrl } = configs.of(file.filename ?? path)?.options ?? {}
    if (!paths && !baseUrl && !/["'`]#|\.js["'`]/.test(code)) return { code }
    const functions = 'require, jitiImport, jitiESMResolve'
    const replaced = `require('${aliasesModule}').addAliases(__filename, ${functions})`
    return { code: `return (${file.async === true ? 'async ' : ''}(${functions}) => { ${code}\n})(...${replaced})` }
  }

  const virtualModules = { [aliasesModule]: { addAliases } }
  const jiti = createJiti(import.meta.url, { ...shared, alias: entries, fsCache: false, transform, virtualModules })
  return jiti.import<Record<string, unknown>>(path)
}

/** Returns the code that jiti runs for a file. Throws a `CompileError` if the file's decorators cannot be compiled correctly. */
function compile(file: TransformOptions, strip: Strip, decorators: DecoratorCompiler, configs: Tsconfigs): string {
  const { filename = '', source } = file
  if (file.ts !== true || !source.includes('@')) return strip(file)
  const config = configs.of(filename)
  const fromJavaScript = (code: string): string => strip({ ...file, source: code, ts: false })
  const cached = config && decorators.cached(filename, source, config)
  if (cached !== null) return fromJavaScript(cached)

  const undecorated = strip({ ...file, babel: { plugins: [refuseDecorators] } })
  // The parser of jiti rejects some of the syntax of standard decorators before it calls any plugin.
  const hasDecorators =
    isFailure(undecorated) && (undecorated.includes(decoratorFound) || /(?:^|\bexport|\bdefault|\{)\s*@[\w$(]/m.test(source))
  if (!hasDecorators) return undecorated

  if (config === null || config.problem !== null) {
    const reason = config?.problem ?? 'there is no tsconfig.json'
    throw new CompileError(
      `${filename} has decorators, whose meaning depends on tsconfig.json, but ${reason}. Correct or install that file.`,
    )
  }
  return fromJavaScript(decorators.compile(filename, source, config))
}

const decoratorFound = 'HEADRACE_DECORATOR_FOUND'

/** jiti reports a file that it cannot compile as code that sets this export. It does not cache such code. */
const isFailure = (code: string): boolean => code.startsWith('exports.__JITI_ERROR__')

interface BabelNode {
  readonly decorators?: readonly unknown[] | null
}

/** A Babel plugin that fails before any other plugin runs, if the file has a decorator. */
function refuseDecorators({ types }: { types: { traverseFast(root: BabelNode, visit: (node: BabelNode) => void): void } }): object {
  return {
    pre: ({ ast }: { ast: BabelNode }) =>
      types.traverseFast(ast, ({ decorators }) => {
        if ((decorators?.length ?? 0) > 0) throw new Error(decoratorFound)
      }),
  }
}

/** Returns false to disable the cache. jiti's default folder is shared by all users, who could read the app or inject code. */
function cacheFolder(): string | false {
  if (/^(?:false|0)$/.test(process.env['JITI_FS_CACHE'] ?? process.env['JITI_CACHE'] ?? '')) return false
  const folder = join(tmpdir(), `headrace-compiled-${process.geteuid?.() ?? 0}`)
  return claimFolder(folder) && folder
}
