/**
 * Implements `headrace new`, which creates a project from `templates/`. `templates/sqlite/` is a complete project, and
 * `templates/postgres/` contains only the files that differ. Existing files are never overwritten.
 */
import { spawnSync } from 'node:child_process'
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { basename, join, relative, resolve } from 'node:path'
import { packageRoot, version } from '../../../process/package-info.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { shellWord } from '../../../std/text/shell-quoting.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'

export interface ProjectFlags {
  readonly database: 'sqlite' | 'postgres'
  readonly install: boolean
}

type Versions = Readonly<Record<string, string>>

interface OwnPackageJson {
  /** Set by the CI workflow that publishes the package. */
  readonly published?: boolean
  readonly engines: Versions
  readonly dependencies: Versions
  readonly peerDependencies: Versions
  readonly devDependencies: Versions
}

const npmTimeoutMs = 10 * 60_000
/** A folder that contains only these entries still counts as empty. */
const ignoredEntries: ReadonlySet<string> = new Set(['.git', '.DS_Store', '.idea', '.vscode'])

export function createProject(terminal: Terminal, { database, install }: ProjectFlags, folderArgument: string): number {
  const folder = resolve(folderArgument)
  const name = projectName(folder)
  const ownPackage = JSON.parse(readFileSync(join(packageRoot(), 'package.json'), 'utf8')) as OwnPackageJson
  const tarball = ownPackage.published === true ? null : `headrace-${version}.tgz`
  const files = new Map([...readTemplates('sqlite', name), ...readTemplates(database, name)])
  files.set('package.json', `${JSON.stringify(buildPackageJson(name, database, ownPackage, tarball), null, 2)}\n`)

  requireEmptyFolder(folder)
  // Pack first. If that fails, the folder is still empty and the user can retry.
  if (tarball !== null) packHeadrace(folder, tarball)
  for (const [file, text] of files) writeFileSync(join(folder, file), text, { flag: 'wx' })
  if (install) {
    terminal.note(terminal.style('dim', 'Installing packages …'))
    const failure = runNpm(['install', '--ignore-scripts', '--no-audit', '--no-fund'], folder)
    if (failure !== null)
      throw new CliError(
        exitCodes.unavailable,
        'install-failed',
        `npm install failed: ${failure}`,
        `The project was created. Run npm install in ${folder} again.`,
      )
  }

  terminal.printJson({
    name,
    folder,
    database,
    installed: install,
    files: [...files.keys(), ...(tarball === null ? [] : [tarball])].sort(),
  })
  terminal.print(`${terminal.style('bold', name)} was created. Next:`)
  terminal.print()
  const relativePath = relative('.', folder)
  const steps = [
    ...(relativePath === '' ? [] : [[`cd ${/^[\w./][\w./-]*$/.test(relativePath) ? relativePath : shellWord(folder)}`]]),
    ...(install ? [] : [['npm install --ignore-scripts']]),
    ['npm test'],
    ...(database === 'postgres' ? [[`export DATABASE_URL=postgres://user:password@localhost/${name}`]] : []),
    ['npm run dev'],
  ]
  for (const line of formatTable(steps)) terminal.print(line)
  return exitCodes.ok
}

/** Derives a name from the folder that is valid for both an npm package and an app. For example, 'My Shop' becomes 'my-shop'. */
function projectName(folder: string): string {
  const words = basename(folder).normalize('NFKD').replace(/\p{M}/gu, '').toLowerCase()
  const name = /[a-z].*/
    .exec(words.replace(/[^a-z\d]+/g, '-'))?.[0]
    .slice(0, 48)
    .replace(/-$/, '')
  // A project named 'headrace' would import itself instead of Headrace.
  return name === undefined || name === 'headrace' ? 'app' : name
}

function readTemplates(kind: string, name: string): [file: string, text: string][] {
  const folder = join(packageRoot(), 'templates', kind)
  return readdirSync(folder).map((file) => [
    // The template is named `gitignore`, because npm leaves files named `.gitignore` out of a package.
    file === 'gitignore' ? '.gitignore' : file,
    readFileSync(join(folder, file), 'utf8').replaceAll('my-shop', name),
  ])
}

/** Uses the dependency versions that Headrace is tested with. */
function buildPackageJson(name: string, database: ProjectFlags['database'], ownPackage: OwnPackageJson, tarball: string | null): object {
  const onServer = database === 'postgres'
  const pickVersions = (versions: Versions, ...names: string[]): object => Object.fromEntries(names.map((each) => [each, versions[each]]))
  return {
    name,
    private: true,
    type: 'module',
    engines: ownPackage.engines,
    scripts: {
      dev: `${onServer ? 'headrace migrate app.ts && ' : ''}headrace start app.ts --watch --log-level debug`,
      ...(onServer ? { migrate: 'headrace migrate app.ts' } : {}),
      start: 'headrace start app.ts',
      test: 'headrace run app.test.ts',
      check: 'tsc',
    },
    dependencies: {
      headrace: tarball === null ? `^${version}` : `file:${tarball}`,
      ...(onServer ? pickVersions(ownPackage.peerDependencies, 'pg') : {}),
      ...pickVersions(ownPackage.dependencies, 'zod'),
    },
    devDependencies: pickVersions(ownPackage.devDependencies, '@types/node', 'typescript'),
  }
}

function requireEmptyFolder(folder: string): void {
  const unusable = (reason: string): CliError => usageError(`${folder} ${reason}.`, 'Specify a new or empty directory.')
  let entries: string[]
  try {
    mkdirSync(folder, { recursive: true })
    entries = readdirSync(folder).filter((file) => !ignoredEntries.has(file))
  } catch (error) {
    throw unusable((error as NodeJS.ErrnoException).code === 'EEXIST' ? 'is a file' : `cannot be created (${errorMessage(error)})`)
  }
  if (entries.length > 0) throw unusable(`is not empty: it has ${entries[0]}`)
}

function packHeadrace(folder: string, file: string): void {
  // Pass the destination in an environment variable, because on Windows a shell would interpret the arguments of npm.
  const failure = runNpm(['pack', '--ignore-scripts'], packageRoot(), { npm_config_pack_destination: folder })
  if (failure === null) return
  rmSync(join(folder, file), { force: true })
  throw new CliError(exitCodes.unavailable, 'pack-failed', `Headrace cannot be packed for the project: ${failure}`)
}

/** Returns null on success, and otherwise the reason for the failure. */
function runNpm(args: readonly string[], cwd: string, environment: Versions = {}): string | null {
  const { status, stderr, error } = spawnSync('npm', [...args, '--loglevel=error'], {
    cwd,
    env: { ...process.env, ...environment },
    stdio: ['ignore', 'ignore', 'pipe'],
    encoding: 'utf8',
    timeout: npmTimeoutMs,
    shell: process.platform === 'win32',
  })
  if (error === undefined) return status === 0 ? null : stderr.trim()
  return (error as NodeJS.ErrnoException).code === 'ENOENT' ? 'there is no npm on the PATH.' : errorMessage(error)
}
