/**
 * Compiles JSX as tsconfig.json says. The options are appended to the source as pragmas, which are comments such as `@jsx h`.
 * So they are part of the key of jiti's cache, and jiti keeps the import of a factory that only JSX uses.
 */
import type { TransformOptions } from 'jiti'
import { CompileError } from './decorator-compiler.ts'
import type { CompilerOptions, Tsconfig } from './tsconfig.ts'

/** The file's own pragmas take priority over the options. */
export function jsxPragmas(file: string, source: string, options: CompilerOptions = {}): Readonly<Record<string, string>> | null {
  if (!/\.[jt]sx$/.test(file)) return null
  const own = (name: string): string | undefined => new RegExp(String.raw`[/*]\s*@${name}\s+([^\s*]+)`).exec(source)?.[1]
  const mode = String(options.jsx).toLowerCase()
  // With 'preserve', the project's bundler compiles JSX. Next.js and Vite use the automatic runtime.
  const hasFactory = mode === 'react' || own('jsx') !== undefined || (!mode.startsWith('react-jsx') && Boolean(options.jsxFactory))
  const jsxRuntime = own('jsxRuntime') ?? (hasFactory && own('jsxImportSource') === undefined ? 'classic' : 'automatic')
  if (jsxRuntime !== 'classic') return { jsxRuntime, jsxImportSource: own('jsxImportSource') ?? options.jsxImportSource ?? 'react' }
  const jsx = own('jsx') ?? options.jsxFactory ?? 'React.createElement'
  return { jsxRuntime, jsx, jsxFrag: own('jsxFrag') ?? options.jsxFragmentFactory ?? 'React.Fragment' }
}

/** Throws a `CompileError` if the file needs a configuration that cannot be read. */
export function withJsx(file: TransformOptions, config: Tsconfig | null): TransformOptions {
  const pragmas = jsxPragmas(file.filename ?? '', file.source, config?.options)
  if (pragmas === null) return file
  if (config?.problem)
    throw new CompileError(`The JSX in ${file.filename} depends on tsconfig.json, but ${config.problem}. Correct or install that file.`)
  const comments = Object.entries(pragmas).map(([name, value]) => `\n/** @${name} ${value} */`)
  return { ...file, source: file.source + comments.join(''), jsx: { throwIfNamespace: false } }
}
