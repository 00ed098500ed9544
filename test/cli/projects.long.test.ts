/** The loader gives decorators and path aliases the meaning that tsc gives them, or refuses with a remedy. */
import { execFileSync } from 'node:child_process'
import { mkdirSync, symlinkSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'
import { type ProjectFiles, writeProject } from '../support/project-folder.ts'
import { headrace, onlyDocument, post, startNode } from './headrace.ts'

/** Makes one of this repository's packages available in a project. */
function install(folder: string, name: string, as = name): string {
  mkdirSync(dirname(join(folder, 'node_modules', as)), { recursive: true })
  symlinkSync(join(root, 'node_modules', name), join(folder, 'node_modules', as))
  return folder
}

async function outputOf(cwd: string): Promise<string> {
  const { stdout, stderr } = await headrace(['run', 'main.ts'], { cwd })
  return stdout + stderr
}

const config = (compilerOptions: object): ProjectFiles => ({ 'tsconfig.json': { compilerOptions } })
const legacy = { experimentalDecorators: true }

const standardProgram = `
  const doubled = (method: (n: number) => number, _context: unknown) => (n: number) => 2 * method(n)
  const plusOne = (_field: undefined, _context: unknown) => (initial: number) => initial + 1
  const named = (_value: unknown, context: { kind: string; name: unknown }) => console.log(context.kind, context.name)
  export @named class Prices {
    @plusOne base = 20
    @named accessor currency = 'EUR'
    @doubled of(n: number) { return n }
  }
  console.log(new Prices().of(new Prices().base))`

const entity: ProjectFiles = {
  'types.ts': `export enum Status { Open = 'open' }\nexport type Cents = number\nexport interface Tag {}\nexport class Shop {}`,
  'main.ts': `
    import { Cents, Shop, Status, Tag } from './types.js'
    const nameOf = (type: any): unknown => (Array.isArray(type) ? type.map(nameOf).join() : type?.name)
    Object.assign(Reflect, { metadata: (key: string, type: unknown) => () => console.log(key, nameOf(type)) })
    const Mark = (): any => (_target: object, name?: string, index?: unknown) => console.log(name, typeof index)
    @Mark()
    class Product {
      @Mark() price!: Cents
      @Mark() status: Status = Status.Open
      @Mark() tags?: Tag[]
      @Mark() declare made: Date
      constructor(@Mark() readonly shop: Shop, tag?: Tag) {}
    }
    console.log(Object.keys(new Product(new Shop())))`,
}

describe('decorators', () => {
  test.each<[string, ProjectFiles]>([
    ['standard', { ...config({ target: 'es2022' }), 'main.ts': standardProgram }],
    ['legacy', { ...config({ ...legacy, target: 'es2022' }), ...entity }],
    ['legacy, with an older target', { ...config({ ...legacy, target: 'es2021' }), ...entity }],
    [
      'legacy, with metadata and without defined fields, set through extends',
      {
        'tsconfig.json': { extends: './base.json', compilerOptions: { emitDecoratorMetadata: true, module: 'nodenext' } },
        'base.json': { compilerOptions: { ...legacy, useDefineForClassFields: false } },
        ...entity,
      },
    ],
  ])('have the same effect as after tsc: %s', async (_kind, files) => {
    const cwd = install(writeProject({ 'package.json': { type: 'module' }, ...files }), 'typescript')
    execFileSync(process.execPath, [join(root, 'node_modules/typescript-7/bin/tsc'), '--noCheck', '--outDir', 'out'], { cwd })
    expect(await outputOf(cwd)).toBe(execFileSync(process.execPath, ['out/main.js'], { cwd, encoding: 'utf8' }))
  })

  test('are compiled again when an imported type or tsconfig.json changes', async () => {
    const cwd = install(writeProject({ ...config({ ...legacy, emitDecoratorMetadata: true }), ...entity }), 'typescript')
    expect(await outputOf(cwd)).toMatch(/^design:type Number\nprice/)
    expect(await outputOf(cwd)).toMatch(/^design:type Number\nprice/)
    writeProject({ 'types.ts': String(entity['types.ts']).replace('number', 'string') }, cwd)
    expect(await outputOf(cwd)).toMatch(/^design:type String\nprice/)
    writeProject({ 'tsconfig.json': { extends: './base.json' }, 'base.json': { compilerOptions: legacy } }, cwd)
    expect(await outputOf(cwd)).toMatch(/^price/)
    writeProject({ 'base.json': { compilerOptions: { ...legacy, emitDecoratorMetadata: true } } }, cwd)
    expect(await outputOf(cwd)).toMatch(/^design:type String\nprice/)
  })

  test('are refused in a project with only TypeScript 7, and the remedy works', async () => {
    const cwd = install(writeProject({ ...config({}), 'main.ts': standardProgram }), 'typescript-7', 'typescript')
    expect(await outputOf(cwd)).toMatch(/^.*error.*main\.ts has decorators.*npm install @typescript\/typescript6/)
    install(cwd, 'typescript', '@typescript/typescript6')
    expect(await outputOf(cwd)).toMatch(/\n42\n$/)
  })

  const method = `const Log = (): any => (_target: object, name?: string) => console.log(name)
    @Log() class Shop { constructor(@Log() readonly a: string) {} @Log() buy(@Log() item: string) {} }`

  test.each<[string, ProjectFiles, string]>([
    ['on a method, without a compiler', { ...config(legacy), 'main.ts': method }, 'need the TypeScript compiler'],
    ['on a method, without a tsconfig.json', { 'main.ts': method }, 'there is no tsconfig.json'],
    [
      'on a parameter property, without a compiler',
      { ...config(legacy), 'main.ts': 'class A { constructor(@Log() readonly a: string) {} }' },
      'need the TypeScript compiler',
    ],
    ['on a field, without a compiler', { ...config(legacy), ...entity }, 'need the TypeScript compiler'],
    [
      'of the standard kind, without a compiler',
      { ...config({}), 'main.ts': 'class A { @((m) => m) a() {} }' },
      'need the TypeScript compiler',
    ],
    ['on a field, without a tsconfig.json', entity, 'there is no tsconfig.json'],
    [
      'on a field, with an incomplete tsconfig.json',
      { 'tsconfig.json': { extends: '@team/config' }, ...entity },
      "'@team/config' not found",
    ],
  ])('%s stop the start', async (_case, files, message) => {
    const ended = await headrace(['start', 'main.ts', '--json'], { cwd: writeProject(files) })
    expect(onlyDocument(ended)).toMatchObject({ error: { code: 'file-failed', message: expect.stringContaining(message) as string } })
  })

  test('are not seen in comments, strings and regular expressions', async () => {
    const main = '/**\n@param a */\nconsole.log(`\n@b`.trim(), /@c/.source)'
    expect(await outputOf(writeProject({ 'main.ts': main }))).toBe('@b @c\n')
  })
})

describe('path aliases', () => {
  test.each(['module', 'commonjs'])('work in every form of import, in a project of the type %s', async (type) => {
    const cwd = writeProject({
      'package.json': { type, imports: { '#lib/*': './src/*.js' } },
      'tsconfig.json': { compilerOptions: { paths: { '@/*': ['./src/*'] } } },
      'src/one.ts': 'export const one: object = {}',
      'src/again.ts': "export * from '#lib/one'",
      'src/required.cts': "import again = require('@/again')\nexport = { one: again.one }",
      'main.ts': `#!/usr/bin/env node
        import { one } from './src/one.ts'
        import * as again from '@/again'
        const computed = await import(['@', 'one.js'].join('/'))
        console.log([again.one, computed.one, require('@/required.cjs').one].map((each) => each === one))
        console.log([import.meta.resolve('@/one'), require.resolve('@/one')].map((each) => each.endsWith('src/one.ts')))
        console.log((function (this: unknown) { return this })(), "import '@/one'")`,
    })
    expect(await outputOf(cwd)).toBe("[ true, true, true ]\n[ true, true ]\nundefined import '@/one'\n")
  })

  test('are not needed by an app whose tsconfig.json extends a package that is not installed', async () => {
    const cwd = writeProject({ 'tsconfig.json': { extends: '@team/not-installed' }, 'main.ts': "console.log('loaded' as string)" })
    expect(await outputOf(cwd)).toBe('loaded\n')
  })

  test('that lead to no file are named in the error', async () => {
    const cwd = writeProject({ ...config({ paths: { '@app/*': ['./src/*'] } }), 'app.ts': "import '@app/db'" })
    const { stderr } = await headrace(['migrate', 'app.ts'], { cwd })
    expect(stderr).toContain(`leads to no source file at ${join(cwd, 'src/db')}.`)
  })
})

test('a node serves an app that imports a decorated class through an alias', async () => {
  const cwd = writeProject({
    ...config({ baseUrl: '.' }),
    'src/prices.ts': standardProgram.replace(/console\.log/g, 'void '),
    'app.ts': `import { accept, command, defineApp } from 'headrace'
      import { sqlite } from 'headrace/sqlite'
      import { Prices } from 'src/prices'
      import { z } from 'zod'
      const run = () => accept(new Prices().of(21))
      const quote = command('price.quote', { input: z.object({}), key: () => 'all', databases: { shop: sqlite('shop') }, run })
      export default defineApp({ name: 'shop', commands: [quote] })`,
  })
  for (const name of ['typescript', 'zod']) install(cwd, name)
  const node = await startNode('app.ts', temporaryFolder(), [], { cwd })
  const { body } = await post(node.url, 'price.quote', 'a', {})
  await node.stop()
  expect(body).toMatchObject({ status: 'committed', result: 42 })
})
