/**
 * Makes a project from `templates/`: what `headrace new` does. `sqlite/` there is
 * a whole project, and `postgres/` has the files that differ. Nothing that exists
 * is written over.
 */
import { spawnSync } from 'node:child_process'
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { basename, join, relative, resolve } from 'node:path'
import { packageRoot, version } from '../../process/package.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { shellWord } from '../../std/text/shell-quoting.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { table, type Terminal } from '../shell/terminal.ts'

export interface ProjectFlags {
  readonly database: 'sqlite' | 'postgres'
  readonly install: boolean
}

type Versions = Readonly<Record<string, string>>

/** Our package.json, as far as it is read here. */
interface Own {
  /** Set by the workflow that publishes it. */
  readonly published?: boolean
  readonly engines: Versions
  readonly dependencies: Versions
  readonly peerDependencies: Versions
  readonly devDependencies: Versions
}

/** Longest time for one run of npm, in milliseconds. */
const npmMsMax = 10 * 60_000
/** What a folder may hold and still count as empty. */
const harmless: ReadonlySet<string> = new Set(['.git', '.DS_Store', '.idea', '.vscode'])

export function make(terminal: Terminal, { database, install }: ProjectFlags, given: string): number {
  const folder = resolve(given)
  const name = nameOf(folder)
  const own = JSON.parse(readFileSync(join(packageRoot, 'package.json'), 'utf8')) as Own
  const packed = own.published === true ? null : `headrace-${version}.tgz`
  const files = new Map([...templates('sqlite', name), ...templates(database, name)])
  files.set('package.json', `${JSON.stringify(packageOf(name, database, own, packed), null, 2)}\n`)

  claim(folder)
  // The copy first: when that fails, the folder is still empty for the next try.
  if (packed !== null) pack(folder, packed)
  for (const [file, text] of files) writeFileSync(join(folder, file), text, { flag: 'wx' })
  if (install) {
    terminal.note(terminal.style('dim', 'Installing packages …'))
    const failure = npm(['install', '--ignore-scripts', '--no-audit', '--no-fund'], folder)
    if (failure !== null)
      throw new CliError(
        exitCodes.unavailable,
        'install-failed',
        `npm install failed: ${failure}`,
        `The project was created. Run npm install in ${folder} again.`,
      )
  }

  terminal.document({ name, folder, database, installed: install, files: [...files.keys(), ...(packed === null ? [] : [packed])].sort() })
  terminal.print(`${terminal.style('bold', name)} was created. Next:`)
  terminal.print()
  const way = relative('.', folder)
  const steps = [
    ...(way === '' ? [] : [[`cd ${/^[\w./][\w./-]*$/.test(way) ? way : shellWord(folder)}`]]),
    ...(install ? [] : [['npm install']]),
    ['npm test'],
    ...(database === 'postgres' ? [[`export DATABASE_URL=postgres://user:password@localhost/${name}`]] : []),
    ['npm run dev'],
  ]
  for (const line of table(steps)) terminal.print(line)
  return exitCodes.ok
}

/** A name that both npm and an app may have: 'My Shop' gives 'my-shop'. */
function nameOf(folder: string): string {
  const words = basename(folder).normalize('NFKD').replace(/\p{M}/gu, '').toLowerCase()
  const name = /[a-z].*/
    .exec(words.replace(/[^a-z\d]+/g, '-'))?.[0]
    .slice(0, 48)
    .replace(/-$/, '')
  // A package of our name would import itself.
  return name === undefined || name === 'headrace' ? 'app' : name
}

function templates(kind: string, name: string): [file: string, text: string][] {
  const folder = join(packageRoot, 'templates', kind)
  return readdirSync(folder).map((file) => [
    // npm packs no file of that name.
    file === 'gitignore' ? '.gitignore' : file,
    readFileSync(join(folder, file), 'utf8').replaceAll('my-shop', name),
  ])
}

/** With the versions that we test with. */
function packageOf(name: string, database: ProjectFlags['database'], own: Own, packed: string | null): object {
  const onServer = database === 'postgres'
  const from = (versions: Versions, ...names: string[]): object => Object.fromEntries(names.map((each) => [each, versions[each]]))
  return {
    name,
    private: true,
    type: 'module',
    engines: own.engines,
    scripts: {
      dev: `${onServer ? 'headrace migrate app.ts && ' : ''}headrace start app.ts --watch --log-level debug`,
      ...(onServer ? { migrate: 'headrace migrate app.ts' } : {}),
      start: 'headrace start app.ts',
      test: 'headrace run app.test.ts',
      check: 'tsc',
    },
    dependencies: {
      headrace: packed === null ? `^${version}` : `file:${packed}`,
      ...(onServer ? from(own.peerDependencies, 'pg') : {}),
      ...from(own.dependencies, 'zod'),
    },
    devDependencies: from(own.devDependencies, '@types/node', 'typescript'),
  }
}

function claim(folder: string): void {
  const refused = (why: string): CliError =>
    new CliError(exitCodes.usage, 'usage', `${folder} ${why}.`, 'Specify a new or empty directory.')
  let held: string[]
  try {
    mkdirSync(folder, { recursive: true })
    held = readdirSync(folder).filter((file) => !harmless.has(file))
  } catch (error) {
    throw refused((error as NodeJS.ErrnoException).code === 'EEXIST' ? 'is a file' : `cannot be created (${errorMessage(error)})`)
  }
  if (held.length > 0) throw refused(`is not empty: it has ${held[0]}`)
}

function pack(folder: string, file: string): void {
  // By the environment: on Windows the arguments of npm pass through a shell.
  const failure = npm(['pack', '--ignore-scripts'], packageRoot, { npm_config_pack_destination: folder })
  if (failure === null) return
  rmSync(join(folder, file), { force: true })
  throw new CliError(exitCodes.unavailable, 'pack-failed', `Headrace cannot be packed for the project: ${failure}`)
}

/** Why it failed, or null. */
function npm(args: readonly string[], cwd: string, environment: Versions = {}): string | null {
  const { status, stderr, error } = spawnSync('npm', [...args, '--loglevel=error'], {
    cwd,
    env: { ...process.env, ...environment },
    stdio: ['ignore', 'ignore', 'pipe'],
    encoding: 'utf8',
    timeout: npmMsMax,
    shell: process.platform === 'win32',
  })
  if (error === undefined) return status === 0 ? null : stderr.trim()
  return (error as NodeJS.ErrnoException).code === 'ENOENT' ? 'there is no npm on the PATH.' : errorMessage(error)
}
