/**
 * Compiles files with decorators, with the project's own TypeScript compiler and options. Only tsc knows both kinds of
 * decorators, and the types that `emitDecoratorMetadata` records.
 *
 * Loading the compiler is slow, so each result is cached together with the timestamps of all files that it depends on.
 */
import { existsSync, readFileSync, statSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join, resolve } from 'node:path'
import type TypeScript from 'typescript'
import { digestOf } from '../../std/hash.ts'
import { writeFile } from '../../std/os/private-files.ts'
import type { Tsconfig } from './tsconfig.ts'

/** The packages that may contain the compiler. TypeScript 7 has no compiler that JavaScript can call. */
const compilerPackages = ['typescript', '@typescript/typescript6']

/** The message includes the remedy. */
export class CompileError extends Error {}

interface Compiler {
  readonly ts: typeof TypeScript
  readonly file: string
}

interface CacheEntry {
  readonly code: string
  /** The files that the code depends on, and a digest of their timestamps, the source and the options. */
  readonly inputs: readonly string[]
  readonly digest: string
}

export class DecoratorCompiler {
  readonly #entryFile: string
  readonly #cacheFolder: string | false
  readonly #programs = new Map<string, TypeScript.Program>()
  readonly #stamps = new Map<string, string>()

  constructor(entryFile: string, cacheFolder: string | false) {
    this.#entryFile = entryFile
    this.#cacheFolder = cacheFolder
  }

  /** Returns the JavaScript that `compile` has produced for the file, or null if any input has changed since. */
  cached(file: string, source: string, config: Tsconfig): string | null {
    const path = this.#cacheFile(file)
    if (path === null || !existsSync(path)) return null
    try {
      const { code, inputs, digest } = JSON.parse(readFileSync(path, 'utf8')) as CacheEntry
      return digest === this.#digest(source, config, inputs) ? code : null
    } catch {
      // Another process is still writing the file.
      return null
    }
  }

  /** Returns the file as JavaScript with its imports unchanged. Throws a `CompileError`. */
  compile(file: string, source: string, config: Tsconfig): string {
    const compiler = loadCompiler(file)
    const { ts } = compiler
    const { options, fileNames } = parseTsconfig(ts, config.file)
    const inputs = [compiler.file, config.file]
    let code = ''
    if (options.emitDecoratorMetadata === true) {
      // The metadata of a field depends on other files. For example, an imported enum is recorded as String or Number.
      const program = this.#programWith(ts, file, config, options, fileNames)
      const sourceFile = program.getSourceFile(file)
      throwFirst(ts, program.getSyntacticDiagnostics(sourceFile))
      program.emit(sourceFile, (_name, text) => {
        code = text
      })
      inputs.push(...program.getSourceFiles().map(({ fileName }) => fileName))
    } else {
      const output = ts.transpileModule(source, { fileName: file, compilerOptions: options, reportDiagnostics: true })
      throwFirst(ts, output.diagnostics ?? [])
      code = output.outputText
    }
    if (code === '')
      throw new CompileError(`TypeScript ${ts.version} has produced no code for ${file}. Build the project, and load its output.`)
    this.#store(file, { code, inputs, digest: this.#digest(source, config, inputs) })
    return code
  }

  /** Returns a program that contains the file. The program starts at the entry file, so it usually serves all files of the app. */
  #programWith(
    ts: typeof TypeScript,
    file: string,
    config: Tsconfig,
    options: TypeScript.CompilerOptions,
    fileNames: readonly string[],
  ): TypeScript.Program {
    const previous = this.#programs.get(config.file)
    if (previous?.getSourceFile(file) !== undefined) return previous
    const roots = previous?.getRootFileNames() ?? [this.#entryFile, ...fileNames.filter((name) => name.endsWith('.d.ts'))]
    const program = ts.createProgram([...roots, file], options, undefined, previous)
    this.#programs.set(config.file, program)
    return program
  }

  #digest(source: string, config: Tsconfig, inputs: readonly string[]): string {
    return digestOf(JSON.stringify([source, config.file, config.options, inputs.map((input) => this.#stampOf(input))]))
  }

  #stampOf(file: string): string {
    let stamp = this.#stamps.get(file)
    if (stamp === undefined) {
      const found = statSync(file, { throwIfNoEntry: false })
      stamp = `${found?.size} ${found?.mtimeMs} ${found?.ctimeMs}`
      this.#stamps.set(file, stamp)
    }
    return stamp
  }

  #store(file: string, entry: CacheEntry): void {
    const path = this.#cacheFile(file)
    try {
      if (path !== null) writeFile(path, JSON.stringify(entry))
    } catch {
      // Another process is storing the same result, or the disk is full. The app also runs without the cache.
    }
  }

  #cacheFile(file: string): string | null {
    return this.#cacheFolder === false ? null : join(this.#cacheFolder, `decorated-${digestOf(resolve(file))}.json`)
  }
}

function loadCompiler(source: string): Compiler {
  const require = createRequire(source)
  for (const name of compilerPackages) {
    let file: string
    try {
      file = require.resolve(name)
    } catch {
      continue
    }
    const ts = require(file) as typeof TypeScript
    if (typeof ts.createProgram === 'function') return { ts, file }
  }
  throw new CompileError(
    `${source} has decorators, which need the TypeScript compiler: npm install @typescript/typescript6. The package typescript also works, up to version 6.`,
  )
}

/** Reads the project's options, and replaces the options that decide only where and in which form tsc writes its output. */
function parseTsconfig(ts: typeof TypeScript, file: string): { options: TypeScript.CompilerOptions; fileNames: readonly string[] } {
  const document = ts.readConfigFile(file, (path) => ts.sys.readFile(path)).config as unknown
  const { options, fileNames } = ts.parseJsonConfigFileContent(document, ts.sys, dirname(file), undefined, file)
  const { outFile: _outFile, out: _out, ...kept } = options
  // Without a target, TypeScript 5 targets ES5 unless the module system is one of Node's, and TypeScript 6 targets a recent version.
  const isNodeModule = options.module !== undefined && ts.ModuleKind[options.module].startsWith('Node')
  const hasRecentTarget =
    options.target === undefined ? isNodeModule || Number.parseInt(ts.version, 10) >= 6 : options.target >= ts.ScriptTarget.ES2022
  return {
    fileNames,
    options: {
      ...kept,
      // With a later target, tsc leaves standard decorators to the runtime, and Node.js has none.
      target: ts.ScriptTarget.ES2022,
      useDefineForClassFields: options.useDefineForClassFields ?? hasRecentTarget,
      // Older compilers lack these two values.
      module: ts.ModuleKind.Preserve ?? ts.ModuleKind.ESNext,
      moduleResolution: ts.ModuleResolutionKind.Bundler ?? ts.ModuleResolutionKind.Node16,
      ...Object.fromEntries(optionsTurnedOff.map((name) => [name, false])),
      suppressOutputPathCheck: true,
    },
  }
}

const optionsTurnedOff = [
  'composite',
  'declaration',
  'declarationMap',
  'emitDeclarationOnly',
  'importHelpers',
  'incremental',
  'inlineSourceMap',
  'noEmit',
  'noEmitHelpers',
  'noEmitOnError',
  'rewriteRelativeImportExtensions',
  'sourceMap',
]

/** Throws the first syntax error. Errors without a file are about options, and tsc emits code despite them. */
function throwFirst(ts: typeof TypeScript, diagnostics: readonly TypeScript.Diagnostic[]): void {
  for (const { file, start = 0, messageText } of diagnostics) {
    if (file === undefined) continue
    const { line, character } = file.getLineAndCharacterOfPosition(start)
    throw new CompileError(`${file.fileName}:${line + 1}:${character + 1}: ${ts.flattenDiagnosticMessageText(messageText, ' ')}`)
  }
}
