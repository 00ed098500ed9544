import { join } from 'node:path'
import ts from 'typescript'
import { describe, expect, test } from 'vitest'
import { type ProjectFiles, writeProject } from '../../../test/support/project-folder.ts'
import { explainMissingModule } from './missing-module.ts'
import { resolveAlias } from './path-aliases.ts'
import { Tsconfigs } from './tsconfig.ts'

const options = (compilerOptions: object): ProjectFiles => ({ 'tsconfig.json': { compilerOptions } })
const paths = (map: object): ProjectFiles => options({ paths: map })
const imports = (map: object, compilerOptions = {}): ProjectFiles => ({ 'package.json': { imports: map }, ...options(compilerOptions) })
const inherited = { compilerOptions: { paths: { '@/*': ['../src/*'] } } }

function resolved(name: string, folder: string): string | null {
  const importer = join(folder, 'src/app.ts')
  return resolveAlias(name, importer, new Tsconfigs().of(importer), 'import')
}

test.each<[string, string, ProjectFiles]>([
  ['@/db', 'src/db.ts', paths({ '@/*': ['./src/*'] })],
  ['~/db.js', 'src/db.ts', { ...paths({ '~/*': ['./src/*'] }), 'src/db.js': '' }],
  ['~db', 'src/db/index.ts', paths({ '~*': ['./src/*'] })],
  ['#db', 'src/db.ts', paths({ '#*': ['./src/*'] })],
  ['$lib/db.mjs', 'src/lib/db.mts', paths({ '$lib/*': ['./src/lib/*'] })],
  ['@app/user.entity', 'src/user.entity.ts', paths({ '@*': ['./other/*'], '@app/*': ['./src/*'] })],
  ['src/db', 'src/db.tsx', paths({ 'src/*': ['./src/*'] })],
  ['db', 'src/exact.ts', { ...paths({ '*': ['./src/*'], db: ['./src/exact.ts'] }), 'src/db.ts': '' }],
  ['@shop/cart/model', 'parts/cart/src/model.ts', paths({ '@shop/*/model': ['./parts/*/src/model'] })],
  ['@/db', 'generated/db.ts', paths({ '@/*': ['./src/*', './generated/*'] })],
  ['@shop/db', 'db/src/main.ts', { ...paths({ '@shop/*': ['./*'] }), 'db/package.json': { main: 'src/main.ts' } }],
  ['src/db', 'src/db.ts', options({ baseUrl: '.' })],
  ['@/db', 'src/lib/db.ts', options({ baseUrl: 'src', paths: { '@/*': ['lib/*'] } })],
  ['@/db', 'src/db.ts', { 'tsconfig.json': { extends: './config/base' }, 'config/base.json': inherited }],
  [
    '@/db',
    'src/db.ts',
    { 'tsconfig.json': { extends: ['./a.json', './b/b.json'] }, 'a.json': { compilerOptions: { paths: {} } }, 'b/b.json': inherited },
  ],
  [
    '@/db',
    'src/db.ts',
    {
      'tsconfig.json': { extends: '@team/config' },
      'node_modules/@team/config/tsconfig.json': { compilerOptions: { paths: { '@/*': [`\${configDir}/src/*`] } } },
    },
  ],
  [
    '@/db',
    'src/db.ts',
    {
      'tsconfig.json': '\uFEFF{ // a "comment"\n "compilerOptions": { /* b */ "paths": { "@/*": ["./src/*",], }, }, "include": ["**/*"] }',
    },
  ],
  ['#db', 'src/db.ts', imports({ '#db': './src/db.js' })],
  ['#lib/db', 'src/db.ts', imports({ '#lib/*': { browser: './web/*.ts', import: './src/*.ts' } })],
  ['#db', 'src/db.ts', imports({ '#db': { source: './src/db.ts', default: './none.js' } }, { customConditions: ['source'] })],
  ['#lib/db.js', 'src/db.ts', { ...imports({ '#lib/*': './dist/*' }, { rootDir: 'src', outDir: 'dist' }), 'dist/db.js': '' }],
])('%s resolves to %s, as in tsc (%#)', (name, file, files) => {
  const folder = writeProject({ ...files, [file]: '' })
  const config = ts.getParsedCommandLineOfConfigFile(
    join(folder, 'tsconfig.json'),
    { module: ts.ModuleKind.Preserve },
    { ...ts.sys, onUnRecoverableConfigFileDiagnostic: () => expect.unreachable() },
  )
  const byTsc = ts.resolveModuleName(name, join(folder, 'src/app.ts'), config?.options ?? {}, ts.sys).resolvedModule?.resolvedFileName
  expect([resolved(name, folder), byTsc]).toEqual([join(folder, file), join(folder, file)])
})

test('a file gets the aliases of the referenced project that includes it', () => {
  const folder = writeProject({
    'tsconfig.json': { files: [], references: [{ path: './tsconfig.web.json' }, { path: './tsconfig.app.json' }] },
    'tsconfig.web.json': { include: ['web'], compilerOptions: { paths: { '@/*': ['./web/*'] } } },
    'tsconfig.app.json': { include: ['src/**/*.ts'], compilerOptions: { paths: { '@/*': ['./src/*'] } } },
    'web/db.ts': '',
    'src/db.ts': '',
  })
  expect(resolved('@/db', folder)).toBe(join(folder, 'src/db.ts'))
})

test('a referenced project also applies to the files that its included files import', () => {
  const folder = writeProject({
    'tsconfig.json': { files: [], references: [{ path: './tsconfig.app.json' }] },
    'tsconfig.app.json': { include: ['*.ts'], compilerOptions: { paths: { '@/*': ['./src/*'] } } },
    'src/db.ts': '',
  })
  expect(resolved('@/db', folder)).toBe(join(folder, 'src/db.ts'))
})

test('a referenced project that cannot be read is reported, and not skipped', () => {
  const folder = writeProject({
    'tsconfig.json': { files: [], references: [{ path: './tsconfig.app.json' }] },
    'tsconfig.app.json': { extends: './base.json', include: ['src'] },
  })
  expect(new Tsconfigs().of(join(folder, 'src/app.tsx'))?.problem).toContain('tsconfig.app.json cannot be read')
})

test('a jsconfig.json is preferred to a tsconfig.json that is further away', () => {
  const folder = writeProject({
    'tsconfig.json': {},
    'src/jsconfig.json': { compilerOptions: { paths: { '@/*': ['./*'] } } },
    'src/db.js': '',
  })
  expect(resolved('@/db', folder)).toBe(join(folder, 'src/db.js'))
})

test.each<[string, string, ProjectFiles]>([
  ['pg', 'its alias names only types', { ...paths({ pg: ['./types/pg.d.ts'] }), 'types/pg.d.ts': '' }],
  ['pg', 'its alias names the package', { ...paths({ '*': ['./node_modules/*'] }), 'node_modules/pg/index.js': '' }],
  ['events', 'it is built in', { ...options({ baseUrl: '.' }), 'events.ts': '' }],
  ['pg', 'tsconfig.json is not valid', { 'tsconfig.json': '{ "compilerOptions": ' }],
  ['pg', 'tsconfig.json extends itself', { 'tsconfig.json': { extends: './tsconfig.json' } }],
])('%s is left to Node.js if %s', (name, _reason, files) => {
  expect(resolved(name, writeProject(files))).toBeNull()
})

describe('the advice for a missing module', () => {
  function adviceFor(name: string, files: ProjectFiles): string | null {
    const app = join(writeProject(files), 'app.ts')
    return explainMissingModule(`Cannot find module '${name}'\nRequire stack:\n- ${app}`, app)
  }

  test.each<[string, string, ProjectFiles]>([
    ['@app/db', "The alias '@app/*'", paths({ '@app/*': ['./src/*'] })],
    ['@app/db', "'./base.json' not found", { 'tsconfig.json': { extends: './base.json' } }],
    ['#db', '"imports" in package.json', {}],
    ...['@/db', '~/db', '~db', '$lib/db', 'lib/db'].map((name): [string, string, ProjectFiles] => [
      name,
      'under "paths"',
      { 'lib/a.ts': '' },
    ]),
  ])('for the alias %s says %j, and suggests no package', (name, advice, files) => {
    expect(adviceFor(name, files)).toContain(advice)
    expect(adviceFor(name, files)).not.toContain('npm install')
  })

  test('names both remedies if the name may be an alias or a package', () => {
    expect(adviceFor('@app/db/sub', {})).toMatch(/If it is a path alias.*npm install @app\/db$/)
  })
})
