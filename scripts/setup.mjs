/**
 * Prepares a clone of the repository: installs the packages if package-lock.json has changed, then compiles and bundles
 * the changed files. `npm start`, `npm test`, `npm run check` and `npm run bench` run this script first. So the script
 * depends only on Node.js, and writes nothing to standard output. As the `prepare` script, it builds the package for an
 * installation from a git URL.
 *
 *   node scripts/setup.mjs [--anew]    --anew removes the old build first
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

const [major, minor] = process.versions.node.split('.').map(Number)
if (major < 20 || (major === 20 && minor < 20)) {
  console.error(`Headrace needs Node 20.20 or newer, and this is ${process.version}: see nodejs.org.`)
  process.exit(1)
}
const root = fileURLToPath(new URL('..', import.meta.url))
process.chdir(root)

// A packed copy of the package is already built and has no source, but some package managers still run `prepare` in it.
if (!fs.existsSync('src')) process.exit(0)
if (path.basename(path.dirname(root)) === 'node_modules') buildElsewhere()
else build()

function build() {
  // npm writes `node_modules/.package-lock.json` at the end of an installation. Unlike `npm ci`, `npm install` changes only the
  // packages that differ.
  if (changedAt('package-lock.json') > changedAt('node_modules/.package-lock.json') || !fs.existsSync(compiler)) {
    console.error('Installing packages …')
    // These flags override NODE_ENV and the options of the npm process that started this script. No dependency needs its install
    // scripts, and our own install script is this file.
    const here = ['--include=dev', '--global=false', '--dry-run=false', '--ignore-scripts']
    run('npm', 'install', ...here, '--no-save', '--no-audit', '--no-fund', '--loglevel=error')
  }
  if (process.argv.includes('--anew')) fs.rmSync('dist', { recursive: true, force: true })
  if (!fs.existsSync('dist')) console.error('Building …')
  run(process.execPath, compiler, '-p', 'tsconfig.build.json')
  // The compiler does not copy JavaScript files to `dist`.
  const sources = fs.readdirSync('src', { recursive: true, encoding: 'utf8' })
  const scripts = sources.filter((file) => file.endsWith('.cjs') && !file.includes('test-support'))
  for (const file of scripts) if (changedAt(`src/${file}`) > changedAt(`dist/${file}`)) fs.copyFileSync(`src/${file}`, `dist/${file}`)
  // The console also imports some files of other folders, whose changes the compiler records.
  const consoleSources = sources.filter((file) => file.startsWith('console')).map((file) => `src/${file}`)
  if (Math.max(...[...consoleSources, 'dist/.tsbuildinfo', consoleBuilder].map(changedAt)) > changedAt(consoleFiles))
    run(process.execPath, consoleBuilder)
  const inputs = ['dist/.tsbuildinfo', 'package.json', typeCopier, bundler, consoleFiles, ...scripts.map((file) => `src/${file}`)]
  // The bundler writes `here.cjs` last, so the time of that file is the time of the last complete build.
  if (Math.max(...inputs.map(changedAt)) > changedAt('dist/bundle/process/here.cjs')) {
    run(process.execPath, typeCopier)
    run(process.execPath, bundler)
  }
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
