/**
 * The Vitest configuration. Files named `*.long.test.ts` contain slow tests, such as crash matrices and simulated power
 * failures. A run without a file or test name filter skips these files.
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
import { seedOfRun } from './scripts/commit-seed.ts'

const here = (path: string): string => fileURLToPath(new URL(path, import.meta.url))

const { exports: entries } = JSON.parse(readFileSync(here('./package.json'), 'utf8')) as {
  exports: Record<string, string | { readonly default: string }>
}

/** Maps the import name of each entry point of the package to its source file. */
const alias = Object.entries(entries).flatMap(([subpath, target]) =>
  typeof target === 'string'
    ? []
    : [
        {
          find: new RegExp(`^headrace${subpath.slice(1)}$`),
          replacement: here(target.default.replace('./dist/bundle/', './src/').replace(/\.js$/, '.ts')),
        },
      ],
)

const { filter, options } = parseCLI(['vitest', ...process.argv.slice(2)], { allowUnknownOptions: true })
const namesTests = filter.length > 0 || options.testNamePattern !== undefined
const isLongRun = filter.join() === '.long.test.ts'

const seed = seedOfRun(here('.'))
process.env['HEADRACE_SEED'] = String(seed)

/** Each of these test files installs a project, which takes minutes. Each commit therefore runs only one of these files. */
const installs = ['beside', 'dockerfile', 'from-git', 'nestjs', 'new-project'].map((name) => `test/docs/${name}.long.test.ts`)

/** The files that `npm run test:long` leaves out. The Kafka tests need a newer Node.js, which `npm run test:kafka` provides. */
const leftOut = isLongRun ? ['test/kafka/**', ...installs.filter((_, index) => index !== seed % installs.length)] : []

/**
 * Runs the tests that install a project first, because they take minutes. The other long files follow in a fixed, mixed order.
 * Vitest would sort them by size, which groups the large files that mostly wait, and the small files that fill the cores.
 */
class InstallFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const rank = ({ moduleId }: TestSpecification): number => (installs.some((file) => moduleId.endsWith(file)) ? 0 : 1)
    const place = ({ moduleId }: TestSpecification): string => hash('sha256', relative(here('.'), moduleId))
    const mixed = isLongRun ? files.toSorted((a, b) => place(a).localeCompare(place(b))) : await super.sort(files)
    return mixed.toSorted((a, b) => rank(a) - rank(b))
  }
}

/** Shows the progress in a terminal, but prints only the files that failed. */
class FailuresOnly extends DefaultReporter {
  protected override printTestModule(module: TestModule): void {
    if (module.state() === 'failed') super.printTestModule(module)
  }
}

export default defineConfig({
  resolve: { alias },
  test: {
    include: ['{src,examples,bench,scripts,test}/**/*.test.ts'],
    exclude: [...configDefaults.exclude, ...leftOut, ...(namesTests ? [] : ['**/*.long.test.ts'])],
    globalSetup: [
      './test/support/certificate-authorities.ts',
      './test/support/shared-servers-setup.ts',
      './test/support/state-folder-setup.ts',
    ],
    setupFiles: ['./test/support/file-cleanup.ts', './test/support/no-defects.ts', './test/support/seeded-properties.ts'],
    reporters: [namesTests ? 'default' : new FailuresOnly(), './scripts/summary-reporter.mjs'],
    // Load modules only once for all test files of a worker. Otherwise loading takes half of the time of the short tests.
    isolate: false,
    // Use more workers than a small machine has cores, because many tests only wait for a server or a timeout.
    maxWorkers: 4,
    sequence: { sequencer: InstallFirst },
    // The timeouts are long because the first test that needs RabbitMQ waits for the server to start, and
    // because three long files share two cores.
    testTimeout: 300_000,
    hookTimeout: 300_000,
    expect: { poll: { timeout: 60_000 } },
  },
})
