/** Compiles the code of documentation pages with the settings of a new TypeScript project, and runs that code against the built package. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import path from 'node:path'
import { createInterface } from 'node:readline'
import ts from 'typescript'
import { root } from '../structure/tree.ts'
import { type Program, programsOf } from './page.ts'

/** The compiler options that `tsc --init` generates, plus the Node.js types that it recommends. */
export const newProjectOptions: ts.CompilerOptions = {
  module: ts.ModuleKind.NodeNext,
  target: ts.ScriptTarget.ES2025,
  lib: ['lib.es2025.d.ts', 'lib.esnext.disposable.d.ts'],
  types: ['node'],
  strict: true,
  noUncheckedIndexedAccess: true,
  exactOptionalPropertyTypes: true,
  verbatimModuleSyntax: true,
  isolatedModules: true,
  skipLibCheck: true,
}

const runMsMax = 60_000
const endMark = 'the program ran to its end'

export interface CompiledPage {
  readonly errors: readonly string[]
  readonly programs: readonly Program[]
  readonly folder: string
}

/** Compiles all pages as one TypeScript program, because most of the compile time is spent on the types that the pages share. */
export function compile(pages: readonly string[]): Map<string, CompiledPage> {
  const compiled = new Map(pages.map((page) => [page, write(page)] as const))
  const files = [...compiled.values()].flatMap(({ folder, programs }) => programs.map(({ file }) => path.join(folder, file)))
  const compiler = ts.createProgram(files, newProjectOptions)
  const { diagnostics } = compiler.emit()
  const errors = [...ts.getPreEmitDiagnostics(compiler), ...diagnostics]
  return new Map(
    [...compiled].map(([page, each]) => [
      page,
      {
        ...each,
        errors: errors
          .filter(({ file }) => file === undefined || file.fileName.startsWith(each.folder))
          .map((error) => formatDiagnostic(page, error)),
      },
    ]),
  )
}

/**
 * Writes the programs of a page to a folder inside the repository, so that `headrace` and its peer dependencies can be
 * imported by name.
 */
function write(page: string): Omit<CompiledPage, 'errors'> {
  const folder = path.join(root, '.cache/docs', path.basename(page, '.md'))
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  const programs = programsOf(readFileSync(path.join(root, page), 'utf8'))
  for (const { file, text } of programs) writeFileSync(path.join(folder, file), `${text}\nconsole.log('${endMark}')\n`)
  return { folder, programs }
}

function formatDiagnostic(page: string, { file, start, messageText }: ts.Diagnostic): string {
  const line = file === undefined || start === undefined ? '' : `:${file.getLineAndCharacterOfPosition(start).line + 1}`
  return `${page}${line} ${ts.flattenDiagnosticMessageText(messageText, '\n')}`
}

/**
 * Runs one program of a page, and returns the lines that it printed. The program is finished when it has reached its
 * last line and has printed as many lines as the page shows. The process is then terminated, even if a server is still
 * listening.
 */
export async function run(folder: string, program: Program, environment: Readonly<Record<string, string>>): Promise<string[]> {
  const child = spawn(process.execPath, [program.file.replace(/\.ts$/, '.js')], {
    cwd: folder,
    // Port 0 makes any server in the program listen on a free port.
    env: { ...process.env, PORT: '0', OPERATIONS_PORT: '0', ...environment },
    stdio: ['ignore', 'pipe', 'pipe'],
    timeout: runMsMax,
    killSignal: 'SIGKILL',
  })
  const lines: string[] = []
  let stderr = ''
  let done = false
  child.stderr.setEncoding('utf8').on('data', (text: string) => {
    stderr += text
  })
  createInterface({ input: child.stdout }).on('line', (line) => {
    lines.push(line)
    done = lines.includes(endMark) && lines.length > program.prints.length
    if (done) child.kill()
  })
  const [code] = await once(child, 'close')
  if (!done && code !== 0) throw new Error(`${program.file} ended with ${code}:\n${stderr}`)
  return lines.filter((line) => line !== endMark)
}
