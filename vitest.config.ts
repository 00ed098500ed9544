/**
 * The Vitest configuration. The name of a test file decides its tier:
 *
 *   *.test.ts       `npm test`, which is a run without a mode and without a filter
 *   *.ci.test.ts    `--mode=ci`, together with the tests of long files that `test/ci-cases.ts` names
 *   *.long.test.ts  `--mode=all`, together with all other files
 *
 * A run with a file or test name filter, and without a mode, selects from all files.
 *
 * In the test process, `headrace` and the subpaths that package.json exports resolve to src. Child processes that tests
 * start resolve the same names to dist/bundle, which is the code that users run. Each process therefore loads only one
 * copy of the package. No test imports dist.
 */
import { hash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { relative } from 'node:path'
import { fileURLToPath } from 'node:url'
import { configDefaults, defineConfig } from 'vitest/config'
import { BaseSequencer, DefaultReporter, parseCLI, type TestModule, type TestSpecification } from 'vitest/node'
import { SummaryReporter } from './scripts/summary-reporter.ts'
import { ciCases, ciPatternOf } from './test/ci-cases.ts'
import { drizzle1 } from './test/support/drizzle-1.ts'

const here = (path: string): string => fileURLToPath(new URL(path, import.meta.url))

const { exports: entries } = JSON.parse(readFileSync(here('./package.json'), 'utf8')) as {
  exports: Record<string, string | { readonly node?: string; readonly default: string }>
}

/** Maps the import name of each entry point of the package to its source file. */
const alias = Object.entries(entries).flatMap(([subpath, target]) =>
  typeof target === 'string'
    ? []
    : [
        {
          find: new RegExp(`^headrace${subpath.slice(1)}$`),
          replacement: here((target.node ?? target.default).replace('./dist/bundle/', './src/').replace(/\.js$/, '.ts')),
        },
      ],
)

const { filter, options } = parseCLI(['vitest', ...process.argv.slice(2)], { allowUnknownOptions: true })
const tier = options.mode ?? (filter.length > 0 || options.testNamePattern !== undefined ? 'named' : 'quick')

const anywhere = (ending: string): string => `{src,examples,bench,test}/**/*${ending}`
const isLong = (file: string): boolean => file.endsWith('.long.test.ts')

function patternOf(file: string): RegExp | undefined {
  if (options.testNamePattern !== undefined) return new RegExp(options.testNamePattern)
  return tier === 'ci' && isLong(file) ? ciPatternOf(file) : undefined
}

const seed = process.env['HEADRACE_SEED'] || '1'
const seedMax = 2 ** 31 - 1
if (!/^\d+$/.test(seed) || Number(seed) > seedMax)
  throw new Error(`HEADRACE_SEED must be a whole number from 0 to ${seedMax}, but is "${seed}".`)

/** The files that take minutes. If such a file started last, the other worker would be idle meanwhile. */
const slowest = /^test\/(?:alerts|simulation|docs)\/.*\.(?:ci|long)\.test/

/**
 * Runs the files in the same order on every machine, the slowest first. The hash mixes the files that mostly wait with the
 * files that fill the cores. Also gives each file the pattern that selects its tests.
 */
class FixedOrder extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const nameOf = ({ moduleId }: TestSpecification): string => relative(here('.'), moduleId)
    const place = (name: string): string => `${slowest.test(name) ? 0 : 1}${hash('sha256', name)}`
    // Vitest accepts no new objects from a sequencer.
    for (const file of files) Object.assign(file, { testNamePattern: patternOf(nameOf(file)) })
    return files.toSorted((a, b) => place(nameOf(a)).localeCompare(place(nameOf(b))))
  }
}

/** Shows the progress in a terminal, but prints only the files that failed. The nightly tier is long, so it prints every file. */
class FailuresOnly extends DefaultReporter {
  protected override printTestModule(module: TestModule): void {
    if (module.state() === 'failed' || tier === 'all') super.printTestModule(module)
  }
}

export default defineConfig({
  resolve: { alias },
  plugins: [drizzle1],
  test: {
    include: tier === 'ci' ? [anywhere('.ci.test.ts'), ...ciCases.map(({ file }) => file).filter(isLong)] : [anywhere('.test.ts')],
    exclude: [...configDefaults.exclude, ...(tier === 'quick' ? ['**/*.{ci,long}.test.ts'] : [])],
    globalSetup: [
      './test/support/certificate-authorities.ts',
      './test/support/folders-setup.ts',
      // The quick tier needs no server.
      ...(tier === 'quick' ? [] : ['./test/support/shared-servers-setup.ts']),
    ],
    setupFiles: ['./test/support/file-cleanup.ts', './test/support/no-defects.ts', './test/support/seeded-properties.ts'],
    reporters: [tier === 'named' ? 'default' : new FailuresOnly(), new SummaryReporter(patternOf)],
    // Load modules only once for all test files of a worker. Otherwise loading takes half of the time of the short tests.
    isolate: false,
    // More files at once would overload two cores with their nodes and servers, and leases and heartbeats would expire.
    maxWorkers: 2,
    sequence: { sequencer: FixedOrder },
    // The timeouts only end a test that hangs. They are long because the first test that needs RabbitMQ waits for its start.
    testTimeout: 300_000,
    hookTimeout: 300_000,
    expect: { poll: { timeout: 60_000 } },
  },
})
