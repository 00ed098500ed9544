import { existsSync, readFileSync } from 'node:fs'
import path from 'node:path'
import { describe, expect, test } from 'vitest'
import { pages } from '../../scripts/reference.ts'
import { errorTable } from '../../src/std/errors/error-table.ts'
import { limitTable } from '../../src/app/options.ts'
import { edgeTable, serverTable } from '../../src/app/http-limits.ts'
import { releases } from '../compatibility/releases.ts'
import { filesOf, packageJson, root, sources } from './tree.ts'

const read = (file: string): string => readFileSync(path.join(root, file), 'utf8')
const documents = [
  'README.md',
  'ARCHITECTURE.md',
  'CHANGELOG.md',
  'CONTRIBUTING.md',
  'SECURITY.md',
  'bench/README.md',
  ...filesOf('docs').flatMap(({ name }) => (name.startsWith('docs/images/') ? [] : [name])),
  ...['src', 'test', 'scripts'].flatMap(filesOf).flatMap(({ name }) => (name.endsWith('.md') ? [name] : [])),
]

describe('the generated pages', () => {
  test.each(pages())('$file is up to date (npm run docs)', ({ file, text }) => {
    expect(read(file)).toBe(text)
  })

  test('list every error code exactly once', () => {
    const documented = [...read('docs/reference/errors.md').matchAll(/^\| `([^`]+)` \|/gm)].map((match) => match[1])
    expect(documented).toEqual(Object.keys(errorTable))
  })

  test('list every option exactly once', () => {
    const documented = [...read('docs/reference/options.md').matchAll(/^\| `([^`]+)` \|/gm)].map((match) => match[1])
    expect(documented).toEqual([limitTable, edgeTable, serverTable].flatMap((table) => Object.keys(table)))
  })
})

describe('the source files that are mentioned', () => {
  const names = ['src', 'test', 'examples', 'bench', 'scripts', 'docs'].flatMap((folder) => filesOf(folder).map(({ name }) => `/${name}`))

  // A document may omit the leading folders of a path if the surrounding table or sentence names them.
  test.each(documents)('in %s exist', (document) => {
    const named = [...read(document).matchAll(/`([\w./-]+\.(?:ts|mjs))`/g)].map((match) => match[1] as string)
    expect(named.filter((file) => !userFiles.has(file) && !names.some((name) => name.endsWith(`/${file}`)))).toEqual([])
  })
})

test('docs/README.md lists every page exactly once', () => {
  const listed = [...read('docs/README.md').matchAll(/^- \[.+?\]\((.+?)\)/gm)].map(([, file]) => `docs/${file}`)
  expect(listed.toSorted()).toEqual(documents.filter((name) => name.startsWith('docs/') && name !== 'docs/README.md').toSorted())
})

test('README.md has at most 900 words outside code', () => {
  const prose = read('README.md').replace(/^```.*?^```/gms, '')
  expect(prose.trim().split(/\s+/).length).toBeLessThanOrEqual(900)
})

test('CONTRIBUTING.md has at most 1,500 words', () => {
  expect(read('CONTRIBUTING.md').trim().split(/\s+/).length).toBeLessThanOrEqual(1_500)
})

describe('ARCHITECTURE.md', () => {
  test('has at most 3,000 words', () => {
    expect(read('ARCHITECTURE.md').split(/\s+/).length).toBeLessThanOrEqual(3_000)
  })

  test('links to the README of each folder of src', () => {
    const folders = new Set(sources().flatMap(({ name }) => /^src\/[^/]+\//.exec(name) ?? []))
    expect([...folders].filter((folder) => !read('ARCHITECTURE.md').includes(`](${folder}README.md)`))).toEqual([])
  })
})

test('each claim in docs/operate/security.md links to the test or the code that supports it', () => {
  const statements = read('docs/operate/security.md')
    .replace(/^\|.*\n\|---.*\n/gm, '')
    .split('\n')
    .filter((line) => /^(?:\||-|\d+\.) /.test(line))
  expect(statements.length).toBeGreaterThan(30)
  expect(statements.filter((line) => !/\]\(\.\.\/\.\.\/(?:src|test)\//.test(line))).toEqual([])
})

test('CHANGELOG.md begins with the version in package.json, and has a heading for each release', () => {
  const headings = [...read('CHANGELOG.md').matchAll(/^## (.+)$/gm)].map(([, heading]) => heading)
  expect(headings).toEqual([...(packageJson.version === releases.at(-1) ? [] : [packageJson.version]), ...releases.toReversed()])
})

test('all metrics mentioned in the pages on capacity, monitoring and troubleshooting exist', () => {
  const code = sources().flatMap(({ name, text }) => (/^src\/(operate\/observe|edge)\//.test(name) ? [text] : []))
  const text = ['capacity', 'monitoring', 'troubleshooting'].map((page) => read(`docs/operate/${page}.md`)).join('\n')
  const named = [...text.matchAll(/\bheadrace_[a-z_]+/g)].map(([name]) => name.replace(/_(?:bucket|sum|count)$/, ''))
  expect(named.length).toBeGreaterThan(9)
  expect(named.filter((name) => !code.some((source) => source.includes(`'${name}'`)))).toEqual([])
})

describe('the relative links', () => {
  const slugsOf = (text: string): string[] =>
    [...text.matchAll(/^#+ (.+)$/gm)].map(([, heading = '']) =>
      heading
        .toLowerCase()
        .replace(/[^\p{L}\p{N}\s_-]/gu, '')
        .replaceAll(' ', '-'),
    )

  test.each(documents)('in %s point to existing files and headings', (document) => {
    const links = [...read(document).matchAll(/\]\((?!https?:)([^)#\s]*)#?([^)\s]*)\)/g)].map(([, file = '', heading = '']) => ({
      file: file === '' ? document : path.posix.join(path.posix.dirname(document), file),
      heading,
    }))
    const broken = links.filter(
      ({ file, heading }) => !existsSync(path.join(root, file)) || (heading !== '' && !slugsOf(read(file)).includes(heading)),
    )
    expect(broken).toEqual([])
  })
})

describe('the commands and examples in the documentation', () => {
  const manual = [...documents, ...filesOf('examples').flatMap(({ name }) => (name.endsWith('.md') ? [name] : []))]

  // Users do not have `headrace` on their PATH. For a command that is not installed, npx would download whichever package has
  // that name in the registry.
  test.each(manual)('use only programs that the page has installed, in %s', (document) => {
    const text = read(document)
    const blocks = [...text.matchAll(/^```\w*\n(.*?)^```/gms)].map(([, block]) => block).join('')
    expect(blocks.match(/^headrace .*|npm (?:install|i) headrace\b.*/gm)).toBe(null)
    const packageOf: Readonly<Record<string, string>> = { tsc: 'typescript' }
    const unknownCommands = [...text.matchAll(/\bnpx (?:-\S+ )*([^\s`]+)/g)].filter(
      ({ 1: name = '', index }) =>
        name !== 'headrace' &&
        !/.@\d/.test(name) &&
        !new RegExp(`npm install .*\\b${packageOf[name] ?? name}\\b`).test(text.slice(0, index)),
    )
    expect(unknownCommands.map(([command]) => command)).toEqual([])
  })

  test('show the current contents of order-new.ts in examples/beside', () => {
    const file = 'order-new.ts'
    expect(read('docs/integrate/existing-app.md')).toContain(read(`examples/beside/${file}`).replace(/^.*/, `// ${file}`))
  })

  // The tests in test/docs run the commands of the README, so identical commands on the install page are tested too.
  test('install Headrace in the same way as the README', () => {
    const [command] = /^npm pack .*\n/m.exec(read('docs/start/install.md')) ?? ['a command with npm pack']
    expect(read('README.md')).toContain(command)
  })

  test('pass only files to the Fastify plugin that its page shows', () => {
    const page = read('docs/integrate/fastify.md')
    expect([...page.matchAll(/app: '\.\/(.+?)'/g)].filter(([, file]) => !page.includes(`\n// ${file}\n`))).toEqual([])
  })
})

/** Files that the documentation instructs the reader to create. They do not exist in the repository. */
const userFiles = new Set(['app.ts', 'app.test.ts', 'bench/NAME.bench.ts'])

describe('the configurable limits', () => {
  test('each have a default between their minimum and maximum', () => {
    const odd = Object.entries(limitTable).filter(([, { default: value, min, max }]) => !(min <= value && value <= max))
    expect(odd.map(([name]) => name)).toEqual([])
  })

  test('are each used somewhere in the source', () => {
    const code = sources()
      .filter(({ name }) => name !== 'src/app/options.ts')
      .map(({ text }) => text)
      .join('\n')
    const unread = Object.keys(limitTable).filter((name) => !new RegExp(`\\b${name}\\b`).test(code))
    expect(unread).toEqual([])
  })
})
