/**
 * Enforces the import rules in .dependency-cruiser.cjs. A tool that cannot read TypeScript would also report no
 * violations, so this script verifies that the check works:
 *
 * - dependency-cruiser must have read every .ts file on disk, and must have found every relative import that a plain
 *   text search finds.
 * - Every rule is tested on a small file tree that contains one deliberate violation per rule. Each violation must be
 *   reported by its rule.
 */
import fs from 'node:fs'
import { createRequire } from 'node:module'
import path from 'node:path'
import { fileURLToPath } from 'node:url'
import { cruise } from 'dependency-cruiser'
import extractOptions from 'dependency-cruiser/config-utl/extract-depcruise-options'
import extractTSConfig from 'dependency-cruiser/config-utl/extract-ts-config'

const root = path.dirname(path.dirname(fileURLToPath(import.meta.url)))
const folders = ['src', 'examples', 'bench', 'test']

const rules = createRequire(import.meta.url)('../.dependency-cruiser.cjs')

/** Runs dependency-cruiser on `baseDir`. Returns the modules that it read and the violations that it found. */
async function read(baseDir, targets) {
  const options = await extractOptions(path.join(root, '.dependency-cruiser.cjs'))
  const result = await cruise(targets, { ...options, baseDir, validate: true }, undefined, {
    tsConfig: extractTSConfig(path.join(baseDir, 'tsconfig.json')),
  })
  if (typeof result.output === 'string') throw new Error('dependency-cruiser returned text instead of its findings')
  return { modules: result.output.modules, violations: result.output.summary.violations }
}

function typescriptFiles(folder) {
  if (!fs.existsSync(folder)) return []
  return fs.readdirSync(folder, { withFileTypes: true }).flatMap((entry) => {
    const name = path.join(folder, entry.name)
    if (entry.isDirectory()) return entry.name === 'node_modules' ? [] : typescriptFiles(name)
    return /(?<!\.d)\.ts$/.test(entry.name) ? [name] : []
  })
}

const importPattern =
  /^\s*(?:import|export)\b[^'"`;]*?\bfrom\s+'(\.{1,2}\/[^']+)'|^\s*import\s+'(\.{1,2}\/[^']+)'|\bimport\('(\.{1,2}\/[^']+)'\)/gm

/**
 * Lists all TypeScript files with their relative imports, found by a plain text search. Imports in test files are
 * ignored, because tests contain the source code of other programs as strings.
 */
function searched() {
  return folders
    .flatMap((folder) => typescriptFiles(path.join(root, folder)))
    .map((file) => ({ name: path.relative(root, file).split(path.sep).join('/'), imports: isTest.test(file) ? [] : importsOf(file) }))
}

const isTest = /\.(?:test|test-d)\.ts$/

function importsOf(file) {
  const source = withoutComments(fs.readFileSync(file, 'utf8'))
  return [...source.matchAll(importPattern)].map((match) => match[1] ?? match[2] ?? match[3])
}

/** Returns the files and imports that the text search found but dependency-cruiser missed. */
function overlooked(found, modules) {
  const edgesOf = new Map(modules.map((module) => [module.source, new Set(module.dependencies.map((each) => each.module))]))
  return found.flatMap(({ name, imports }) => {
    const edges = edgesOf.get(name)
    return edges === undefined ? [name] : imports.filter((each) => !edges.has(each)).map((each) => `${name}: ${each}`)
  })
}

const withoutComments = (source) => source.replace(/\/\*[\s\S]*?\*\//g, '')

/** Returns a deliberate violation for each rule whose name matches `pattern`. The configuration generates these rules from a table. */
function plantsOf(pattern, plant) {
  const made = rules.forbidden.map((rule) => [rule.name, pattern.exec(rule.name), rule]).filter(([, match]) => match !== null)
  return Object.fromEntries(made.map(([name, match, rule]) => [name, plant(match, rule)]))
}

/** One deliberate violation per rule: the path of the file that must be reported, and the file's content. */
const plants = {
  ...plantsOf(/(.+)-imports-downwards$/, ([, folder]) => [
    `src/${folder}/planted.ts`,
    `import type { Target } from '${path.posix.relative(folder, 'entries')}/contract.ts'`,
  ]),
  ...plantsOf(/(.+)-imports-contracts-as-types$/, ([, folder]) => [
    `src/${folder}/planted-value.ts`,
    `import { target } from '${path.posix.relative(folder, 'entries')}/contract.ts'`,
  ]),
  ...plantsOf(/(.+)-has-its-client$/, ([, engine], { to }) => [
    `src/components/queue/no${engine}.ts`,
    `import '${to.path.replace(/^.*\?|\/$/g, '')}'`,
  ]),
  'policy-loads-no-engine': ['src/components/lock/policy.ts', "import { target } from './redis/target.ts'"],
  'engines-stand-alone': ['src/components/queue/sqlite/planted.ts', "import { target } from '../target.ts'"],
  'no-circles': ['src/components/queue/circle.ts', "import type { Other } from './circle-back.ts'\nexport type Circle = Other"],
  'tests-are-not-imported': ['src/components/queue/uses-test.ts', "import { target } from './target.test.ts'"],
  'published-code-imports-published-code': ['src/tools/cli/uses-bench.ts', "import { target } from '../../../bench/target.ts'"],
  'published-code-has-its-packages': ['src/tools/cli/tool.ts', "import { describe } from 'vitest'"],
  'dist-is-not-source': ['test/planted.ts', "import { target } from '../dist/target.js'"],
  'examples-import-the-package': ['examples/planted.ts', "import { target } from '../src/owner/target.ts'"],
  'benches-measure-the-package': ['bench/planted.ts', "import { target } from '../src/components/queue/target.ts'"],
  'competitors-are-for-benches': ['bench/uses-competitor.ts', "import { PgBoss } from 'pg-boss'"],
  'imports-resolve': ['src/components/queue/nowhere.ts', "import { target } from './nowhere-else.ts'"],
}

/** Returns the names of the rules that do not report their deliberate violation, or that have no entry in `plants`. */
async function blindRules() {
  fs.mkdirSync(path.join(root, '.cache'), { recursive: true })
  const baseDir = fs.mkdtempSync(path.join(root, '.cache/planted-'))
  try {
    fs.copyFileSync(path.join(root, 'package.json'), path.join(baseDir, 'package.json'))
    fs.copyFileSync(path.join(root, 'tsconfig.json'), path.join(baseDir, 'tsconfig.json'))
    const write = (file, text) => {
      fs.mkdirSync(path.dirname(path.join(baseDir, file)), { recursive: true })
      fs.writeFileSync(path.join(baseDir, file), `${text}\n`)
    }
    const targets = ['components/queue', 'owner', 'components/lock/redis']
    for (const folder of targets) write(`src/${folder}/target.ts`, 'export const target = 1\nexport type Target = 1')
    for (const file of ['src/entries/contract.ts', 'src/components/queue/target.test.ts', 'bench/target.ts', 'dist/target.js'])
      write(file, 'export const target = 1')
    write('src/components/queue/circle-back.ts', "import type { Circle } from './circle.ts'\nexport type Other = Circle")
    for (const [file, text] of Object.values(plants)) write(file, text)
    const { violations } = await read(baseDir, folders)
    const concerns = (each, file) => each.from === file || (each.cycle ?? []).some((step) => step.name === file)
    return rules.forbidden
      .map((rule) => rule.name)
      .filter((name) => !violations.some((each) => each.rule.name === name && concerns(each, plants[name]?.[0])))
  } finally {
    fs.rmSync(baseDir, { recursive: true, force: true })
  }
}

const found = searched()
const { modules, violations } = await read(
  root,
  folders.filter((folder) => fs.existsSync(path.join(root, folder))),
)
const missed = overlooked(found, modules)
const blind = await blindRules()

for (const each of violations) {
  const rule = rules.forbidden.find((candidate) => candidate.name === each.rule.name)
  const importChain = each.cycle === undefined ? each.to : each.cycle.map((step) => step.name).join(' -> ')
  console.log(`${each.from} imports ${importChain}\n  ${each.rule.name}: ${rule?.comment ?? ''}`)
}
if (found.length === 0) console.log('No TypeScript file was found: the check looked at nothing.')
for (const each of missed) console.log(`not read by dependency-cruiser: ${each}`)
for (const each of blind) console.log(`the rule ${each} lets its planted violation pass`)
const imports = found.reduce((sum, each) => sum + each.imports.length, 0)
console.log(`${found.length} files, ${imports} relative imports, ${rules.forbidden.length} rules, each tried on a planted violation`)
if (found.length === 0 || violations.length + missed.length + blind.length > 0) process.exitCode = 1
