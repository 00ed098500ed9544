/**
 * Makes a clone ready to run: installs the packages when package-lock.json has
 * changed, and compiles and bundles what has changed. `npm start`, `npm test`, `npm run
 * check` and `npm run bench` begin with it, so it uses nothing but Node, and
 * leaves standard output to what comes after it. As `prepare`, it builds the
 * package for an installation from a git URL.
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

const [major, minor] = process.versions.node.split('.').map(Number)
if (major < 20 || (major === 20 && minor < 20)) {
  console.error(`Headrace needs Node 20.20 or newer, and this is ${process.version}: see nodejs.org.`)
  process.exit(1)
}
const root = fileURLToPath(new URL('..', import.meta.url))
process.chdir(root)

// A packed copy is built, and has no source. Some package managers run `prepare` there all the same.
if (!fs.existsSync('src')) process.exit(0)
if (path.basename(path.dirname(root)) === 'node_modules') buildElsewhere()
else build()

function build() {
  // npm writes its record of what is installed last. Unlike npm ci, this touches only what differs.
  if (changedAt('package-lock.json') > changedAt('node_modules/.package-lock.json') || !fs.existsSync(compiler)) {
    console.error('Installing packages …')
    // Whatever the npm around this script was told, or NODE_ENV says. No package needs its scripts, and ours is this one.
    const here = ['--include=dev', '--global=false', '--dry-run=false', '--ignore-scripts']
    run('npm', 'install', ...here, '--no-save', '--no-audit', '--no-fund', '--loglevel=error')
  }
  if (process.argv.includes('--anew')) fs.rmSync('dist', { recursive: true, force: true })
  if (!fs.existsSync('dist')) console.error('Building …')
  run(process.execPath, compiler, '-p', 'tsconfig.build.json')
  // The compiler leaves JavaScript where it is.
  for (const file of ['process/here.cjs', 'home/sqlite/backup/page-check.cjs'])
    if (changedAt(`src/${file}`) > changedAt(`dist/${file}`)) fs.copyFileSync(`src/${file}`, `dist/${file}`)
  if (changedAt('dist/.tsbuildinfo') > changedAt('dist/commonjs/package.json')) copyTypesForCommonJs()
  // The bundler writes this file last.
  if (Math.max(...['dist/.tsbuildinfo', 'package.json', bundler].map(changedAt)) > changedAt('dist/bundle/process/here.cjs'))
    run(process.execPath, bundler)
}

/**
 * Bun prepares a package where it is installed. Our tools must not stay there: they
 * take 400 MB, and their pg and fastify would hide those of the project.
 */
function buildElsewhere() {
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'headrace-build-'))
  process.once('exit', () => {
    process.chdir(root)
    fs.rmSync(folder, { recursive: true, force: true })
  })
  for (const name of ['package.json', 'package-lock.json', 'tsconfig.json', 'tsconfig.build.json', 'src', bundler])
    fs.cpSync(name, path.join(folder, name), { recursive: true })
  process.chdir(folder)
  build()
  fs.cpSync('dist', path.join(root, 'dist'), { recursive: true })
}

/** In milliseconds; 0 when there is no such file. */
function changedAt(file) {
  return fs.statSync(file, { throwIfNoEntry: false })?.mtimeMs ?? 0
}

function run(program, ...args) {
  const { status, error } = spawnSync(program, args, { stdio: ['ignore', 2, 2], shell: program === 'npm' && process.platform === 'win32' })
  if (error !== undefined) console.error(error.message)
  if (status !== 0) process.exit(1)
}

/**
 * TypeScript takes a declaration for an ES module or not by the package.json
 * above it. With `module: node16` a CommonJS project may import only what is no
 * ES module, though Node lets it: so the same declarations stand in a second
 * folder, whose package.json says CommonJS.
 */
function copyTypesForCommonJs() {
  fs.rmSync('dist/commonjs', { recursive: true, force: true })
  for (const file of fs.readdirSync('dist', { recursive: true, encoding: 'utf8' })) {
    if (file.endsWith('.d.ts')) fs.cpSync(path.join('dist', file), path.join('dist/commonjs', file))
  }
  fs.writeFileSync('dist/commonjs/package.json', '{ "type": "commonjs" }\n')
}
