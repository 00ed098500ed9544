/**
 * Prepares a clone of the repository: installs the packages if package-lock.json has changed, then compiles and bundles
 * the changed files. `npm start`, `npm test`, `npm run check` and `npm run bench` run this script first. So the script
 * depends only on Node.js, and writes nothing to standard output. As the `prepare` script, it builds the package for an
 * installation from a git URL.
 *
 *   node scripts/setup.mjs [--anew] [--bench]
 *
 *   --anew     removes the old build first
 *   --bench    also installs the benchmarks' competitors, which are in bench/package.json
 */
import { spawnSync } from 'node:child_process'
import fs from 'node:fs'
import os from 'node:os'
import path from 'node:path'
import { fileURLToPath } from 'node:url'

const compiler = 'node_modules/typescript-7/bin/tsc'
const bundler = 'scripts/bundle.mjs'
const typeCopier = 'scripts/copy-types.mjs'
const consoleBuilder = 'scripts/build-console.mjs'
const consoleFiles = 'dist/console/files.json'

if (Number.parseInt(process.versions.node, 10) < 26) {
  console.error(`Headrace needs Node 26 or newer, and this is ${process.version}: see nodejs.org.`)
  process.exit(1)
}
const root = fileURLToPath(new URL('..', import.meta.url))
process.chdir(root)

// A packed copy of the package is already built and has no source, but some package managers still run `prepare` in it.
if (!fs.existsSync('src')) process.exit(0)
if (path.basename(path.dirname(root)) === 'node_modules') buildElsewhere()
else build()

function build() {
  if (needsInstall('.') || !fs.existsSync(compiler)) install('.', 'packages')
  if (process.argv.includes('--bench') && needsInstall('bench')) install('bench', "the benchmarks' competitors")
  if (fs.existsSync('bench/package.json')) shareWithBenchmarks()
  if (process.argv.includes('--anew')) fs.rmSync('dist', { recursive: true, force: true })
  if (!fs.existsSync('dist')) console.error('Building …')
  run(process.execPath, compiler, '-p', 'tsconfig.build.json')
  // The compiler does not copy JavaScript files to `dist`.
  const sources = fs.readdirSync('src', { recursive: true, encoding: 'utf8' })
  const scripts = sources.filter((file) => file.endsWith('.cjs'))
  for (const file of scripts) if (changedAt(`src/${file}`) > changedAt(`dist/${file}`)) fs.copyFileSync(`src/${file}`, `dist/${file}`)
  // The console also imports some files of other folders, whose changes the compiler records.
  const consoleSources = sources.filter((file) => file.startsWith(path.join('tools', 'console'))).map((file) => `src/${file}`)
  if (Math.max(...[...consoleSources, 'dist/.tsbuildinfo', consoleBuilder].map(changedAt)) > changedAt(consoleFiles))
    run(process.execPath, consoleBuilder)
  const inputs = ['dist/.tsbuildinfo', 'package.json', typeCopier, bundler, consoleFiles, ...scripts.map((file) => `src/${file}`)]
  // The bundler writes `here.cjs` last, so the time of that file is the time of the last complete build.
  if (Math.max(...inputs.map(changedAt)) > changedAt('dist/bundle/process/here.cjs')) {
    run(process.execPath, typeCopier)
    run(process.execPath, bundler)
  }
}

/** Returns true if the folder's lock file is newer than `node_modules/.package-lock.json`, which npm writes at the end of an installation. */
function needsInstall(folder) {
  return changedAt(`${folder}/package-lock.json`) > changedAt(`${folder}/node_modules/.package-lock.json`)
}

/** Installs the packages in the folder's lock file. Unlike `npm ci`, `npm install` changes only the packages that differ. */
function install(folder, description) {
  console.error(`Installing ${description} …`)
  // These flags override NODE_ENV and the options of the npm process that started this script. No dependency needs its install
  // scripts, and our own install script is this file.
  const here = ['--include=dev', '--global=false', '--dry-run=false', '--ignore-scripts']
  const previous = process.cwd()
  process.chdir(folder)
  run('npm', 'install', ...here, '--no-save', '--no-audit', '--no-fund', '--loglevel=error')
  process.chdir(previous)
}

/**
 * Makes the files in `bench` load this build, and the same copy of each package as this build. npm undoes both changes
 * whenever it installs in `bench`, so this function runs every time.
 */
function shareWithBenchmarks() {
  // A package can import itself by name, but `bench` is another package. The link also lets the checks read the benchmarks
  // while the competitors are not installed.
  const link = 'bench/node_modules/headrace'
  if (!fs.existsSync(link)) {
    fs.mkdirSync(path.dirname(link), { recursive: true })
    fs.rmSync(link, { force: true })
    fs.symlinkSync('../..', link, 'junction')
  }
  // Some competitors depend on pg. Without their copy, they find ours in the parent folder.
  const { dependencies, devDependencies } = JSON.parse(fs.readFileSync('package.json', 'utf8'))
  for (const name of Object.keys({ ...dependencies, ...devDependencies }))
    fs.rmSync(`bench/node_modules/${name}`, { recursive: true, force: true })
}

/**
 * Builds in a temporary folder, and copies `dist` back. Bun runs `prepare` in the folder where the package is
 * installed. Our development dependencies must not remain there: they take 400 MB, and their pg and fastify would
 * shadow the versions that the user's project has installed.
 */
function buildElsewhere() {
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'headrace-build-'))
  process.once('exit', () => {
    process.chdir(root)
    fs.rmSync(folder, { recursive: true, force: true })
  })
  for (const name of ['package.json', 'package-lock.json', 'tsconfig.json', 'tsconfig.build.json', 'src', 'scripts'])
    fs.cpSync(name, path.join(folder, name), { recursive: true })
  process.chdir(folder)
  build()
  fs.cpSync('dist', path.join(root, 'dist'), { recursive: true })
}

/** Returns the file's modification time in milliseconds, or 0 if the file does not exist. */
function changedAt(file) {
  return fs.statSync(file, { throwIfNoEntry: false })?.mtimeMs ?? 0
}

function run(program, ...args) {
  const { status, error } = spawnSync(program, args, { stdio: ['ignore', 2, 2], shell: program === 'npm' && process.platform === 'win32' })
  if (error !== undefined) console.error(error.message)
  if (status !== 0) process.exit(1)
}
