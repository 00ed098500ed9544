import { mkdirSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { temporaryFolder } from '../../../../test/support/apps.ts'
import { findReferences, SourceFiles } from './source-files.ts'

function project(files: Readonly<Record<string, string>>) {
  const folder = temporaryFolder()
  const at = (file: string): string => join(folder, file)
  const write = (file: string, text: string): void => {
    mkdirSync(dirname(at(file)), { recursive: true })
    writeFileSync(at(file), text)
  }
  for (const [file, text] of Object.entries(files)) write(file, text)
  const sources = new SourceFiles(at('app.ts'))
  return { at, write, changed: () => sources.detectChanges().map((file) => relative(folder, file)) }
}

test.each([
  ["import { a } from './a.ts'", 'a.ts'],
  ["import { a } from './a.js'", 'a.ts'],
  ['export * from "./a"', 'a/index.ts'],
  ["import './a.mjs'", 'a.mjs'],
  ['await import(\n  `./a.ts`\n)', 'a.ts'],
  ["const a = require('./a.json')", 'a.json'],
  ["readFileSync(new URL('./sql/shop.sql', import.meta.url))", 'sql/shop.sql'],
  ["const file = join(import.meta.dirname, 'shop.sql')\nload(file)", 'shop.sql'],
  ["import { a } from './a.ts'\nthis is { no TypeScript", 'a.ts'],
])('a program that contains %j also depends on %s', (text, file) => {
  const { write, changed } = project({ 'app.ts': text, [file]: '1' })
  expect(changed()).toEqual([])
  write(file, '22')
  expect(changed()).toEqual([file])
  expect(changed()).toEqual([])
})

test('follows transitive and circular imports, and stops watching files that are no longer imported', () => {
  const { write, changed } = project({ 'app.ts': "import './a.ts'", 'a.ts': "import './b.ts'", 'b.ts': "import './app.ts'" })
  write('b.ts', "import './app.ts' // changed")
  expect(changed()).toEqual(['b.ts'])
  write('a.ts', '')
  expect(changed()).toEqual(['a.ts', 'b.ts'])
  write('b.ts', '')
  expect(changed()).toEqual([])
})

test('detects an imported file that is created later, removed, replaced, or renamed to another extension', () => {
  const { at, write, changed } = project({ 'app.ts': "import './a'" })
  write('a.js', '1')
  expect(changed()).toEqual(['a.js'])
  write('saved', '2')
  renameSync(at('saved'), at('a.js'))
  expect(changed()).toEqual(['a.js'])
  renameSync(at('a.js'), at('a.ts'))
  expect(changed()).toEqual(['a.js', 'a.ts'])
  rmSync(at('a.ts'))
  expect(changed()).toEqual(['a.ts'])
})

test('ignores installed packages and files that the program writes, but watches packages of the same workspace', () => {
  const { at, write, changed } = project({
    'app.ts': "import 'pg'\nimport 'node:fs'\nwriteFileSync('./state.json', '')\nwriteFileSync('./dump.sql', '')",
    'state.json': '',
    'node_modules/pg/index.js': '',
    'packages/rules/index.js': '',
  })
  symlinkSync(at('packages/rules'), at('node_modules/rules'))
  write('state.json', '{}')
  write('dump.sql', '')
  write('node_modules/pg/index.js', '1')
  expect(changed()).toEqual([])
  write('app.ts', "import 'rules'")
  changed()
  write('packages/rules/index.js', '1')
  expect(changed()).toEqual(['packages/rules/index.js'])
})

test('finds an import regardless of the text before and after its line', async () => {
  const text = fc.string({ unit: fc.constantFrom('from', 'import', 'require', '(', ' ', '\n', '"', "'", '`', '\0', '.sql', './', 'ä') })
  await fc.assert(
    fc.property(text, text, (before, after) => {
      expect(findReferences(`${before};\nimport a from './a.ts'\n${after}`).imports).toContain('./a.ts')
    }),
    { seed: 22 },
  )
})

test('follows path aliases, also after tsconfig.json gives an alias another target', () => {
  const configFor = (folder: string): string => JSON.stringify({ compilerOptions: { paths: { '@/*': [`./${folder}/*`] } } })
  const { write, changed } = project({ 'app.ts': "import '@/a'", 'tsconfig.json': configFor('old'), 'old/a.ts': '', 'newer/a.ts': '' })
  write('old/a.ts', '// changed')
  expect(changed()).toEqual(['old/a.ts'])
  write('tsconfig.json', configFor('newer'))
  expect(changed()).toEqual(expect.arrayContaining(['tsconfig.json', 'newer/a.ts']))
})

test('follows JSX files under each of their names, and the runtime that their JSX imports', () => {
  const files = ['a.tsx', 'b.jsx', 'html/jsx-runtime.ts']
  const { write, changed } = project({
    'app.ts': "import './a.js'\nimport './b'",
    'tsconfig.json': JSON.stringify({ compilerOptions: { jsxImportSource: '@/html', paths: { '@/*': ['./*'] } } }),
    ...Object.fromEntries(files.map((file) => [file, ''])),
  })
  for (const file of files) write(file, '// changed')
  expect(changed()).toEqual(files)
})
