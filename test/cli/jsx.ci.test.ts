/** The loader compiles JSX as tsconfig.json says, and accepts a tsconfig.json that says nothing. */
import { symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { root } from '../structure/tree.ts'
import { type ProjectFiles, writeProject } from '../support/project-folder.ts'
import { headrace } from './headrace.ts'

/** A JSX library whose elements are texts that name the function that made them. */
const library = (name: string): ProjectFiles => ({
  [`node_modules/${name}/index.js`]: `exports.createElement = (tag) => '${name} classic ' + tag; exports.Fragment = 'fragment'`,
  [`node_modules/${name}/jsx-runtime.js`]: `exports.jsx = (tag) => '${name} automatic ' + tag; exports.Fragment = 'fragment'`,
})

/** Writes each case into its own folder, and returns what one program prints for all of them. */
async function outputOf(cases: readonly ProjectFiles[], cwd: string): Promise<string[]> {
  for (const [index, files] of cases.entries()) writeProject(files, join(cwd, `case${index}`))
  writeProject({ 'main.ts': cases.map((_, index) => `await import('./case${index}/mail.js')`).join('\n') }, cwd)
  const { stdout, stderr } = await headrace(['run', 'main.ts'], { cwd })
  return (stdout + stderr).trimEnd().split('\n')
}

function newProject(): string {
  const cwd = writeProject({ ...library('react'), ...library('other') })
  symlinkSync(join(root, 'node_modules/typescript'), join(cwd, 'node_modules/typescript'))
  return cwd
}

const mail = (compilerOptions: object, head = '', file = 'mail.tsx'): ProjectFiles => ({
  'tsconfig.json': { compilerOptions },
  [file]: `${head}\nconsole.log(<><p /></>)`,
})
const factory = { jsxFactory: 'h', jsxFragmentFactory: 'Fragment' }
const importFactory = "import { createElement as h, Fragment } from 'other'"
const decorated = 'const mark = () => {}\n@mark class Mail {}'

test('JSX follows the options and the pragmas of each file, also after they change', async () => {
  const cases: [string, ProjectFiles][] = [
    ['react automatic', mail({ jsx: 'react-jsx' })],
    ['other automatic', mail({ jsx: 'react-jsxdev', jsxImportSource: 'other' })],
    ['react automatic', mail({ jsx: 'preserve' })],
    ['react automatic', mail({}, '', 'mail.jsx')],
    ['react classic', mail({ jsx: 'react' }, "import * as React from 'react'")],
    ['other classic', mail({ jsx: 'react', ...factory }, importFactory)],
    ['other classic', mail({ jsx: 'preserve', ...factory }, importFactory)],
    ['other classic', mail({ jsx: 'react-jsx' }, `/** @jsx h */\n/** @jsxFrag Fragment */\n${importFactory}`)],
    ['other automatic', mail({ jsx: 'react' }, '/** @jsxImportSource other */')],
    ['other automatic', mail({ jsx: 'preserve', jsxImportSource: 'other' }, decorated)],
    ['other classic', mail({ jsx: 'react', ...factory }, `${importFactory}\n${decorated}`)],
  ]
  const cwd = newProject()
  const projects = cases.map(([, files]) => files)
  expect(await outputOf(projects, cwd)).toEqual(cases.map(([maker]) => `${maker} fragment`))
  expect(await outputOf([mail({ jsx: 'react-jsx', jsxImportSource: 'other' })], cwd)).toEqual(['other automatic fragment'])
})

test('an empty tsconfig.json has no options, and any other value than an object is named as the cause', async () => {
  const source = { 'mail.ts': `${decorated}\nconsole.log('loaded')`, 'empty.json': '' }
  const empty = ['', ' \n', '\uFEFF', '// later', '/* later */', '{ "extends": "./empty.json" }']
  const output = await outputOf(
    [...empty, '7'].map((text) => ({ ...source, 'tsconfig.json': text })),
    newProject(),
  )
  expect(output.filter((line) => line === 'loaded')).toHaveLength(empty.length)
  expect(output.filter((line) => line.includes('tsconfig.json'))).toEqual([expect.stringContaining('Failed to parse tsconfig')])
})

test('JSX is refused if its tsconfig.json extends a file that is missing', async () => {
  const output = await outputOf([{ ...mail({}), 'tsconfig.json': { extends: '@team/config' } }], newProject())
  expect(output.join()).toMatch(/The JSX in .*mail\.tsx depends on tsconfig\.json.*'@team\/config' not found/)
})
