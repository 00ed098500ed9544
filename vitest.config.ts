/**
 * A file `*.long.test.ts` holds slow tests, such as crash matrices and power cuts.
 * A run that names no test leaves these files out.
 *
 * `headrace` and its subpaths mean src in here, as package.json names them: one
 * copy of the package in the test process, and it is the source. Processes that
 * tests start resolve the same names by themselves, to dist: one copy there too,
 * and it is what users run. No test imports dist.
 */
import { readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { configDefaults, defineConfig } from 'vitest/config'
import { BaseSequencer, DefaultReporter, parseCLI, type TestModule, type TestSpecification } from 'vitest/node'
import { seedOfRun } from './scripts/commit-seed.ts'

const here = (path: string): string => fileURLToPath(new URL(path, import.meta.url))

const { exports: entries } = JSON.parse(readFileSync(here('./package.json'), 'utf8')) as {
  exports: Record<string, string | { readonly default: string }>
}

/** Every entry of the package, by the name it is imported under. */
const alias = Object.entries(entries).flatMap(([subpath, target]) =>
  typeof target === 'string'
    ? []
    : [
        {
          find: new RegExp(`^headrace${subpath.slice(1)}$`),
          replacement: here(target.default.replace('./dist/', './src/').replace(/\.js$/, '.ts')),
        },
      ],
)

const { filter, options } = parseCLI(['vitest', ...process.argv.slice(2)], { allowUnknownOptions: true })
const namesTests = filter.length > 0 || options.testNamePattern !== undefined

const seed = seedOfRun(here('.'))
process.env['HEADRACE_SEED'] = String(seed)

/** Each of these files installs a project for minutes. They form one matrix, of which a commit runs one file. */
const installs = ['beside', 'dockerfile', 'from-git', 'nestjs', 'new-project'].map((name) => `test/docs/${name}.long.test.ts`)

/** The files that `npm run test:long` leaves out. The Kafka tests need a newer Node.js, which `npm run test:kafka` provides. */
const leftOut =
  filter.join() === '.long.test.ts' ? ['test/kafka/**', ...installs.filter((_, index) => index !== seed % installs.length)] : []

/** Without times of an earlier run, small files come last. An installation is a small file that takes minutes, so it starts first. */
class InstallFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const rank = ({ moduleId }: TestSpecification): number => (installs.some((file) => moduleId.endsWith(file)) ? 0 : 1)
    return (await super.sort(files)).toSorted((a, b) => rank(a) - rank(b))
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
    setupFiles: ['./test/support/no-defects.ts', './test/support/seeded-properties.ts'],
    reporters: [namesTests ? 'default' : new FailuresOnly(), './scripts/summary-reporter.mjs'],
    // Modules are loaded once for all files of a worker: half of the time of short tests is loading.
    isolate: false,
    // More than a small machine has cores: many tests wait for a server or a time limit.
    maxWorkers: 4,
    sequence: { sequencer: InstallFirst },
    // The first test that needs RabbitMQ waits for its start.
    testTimeout: 200_000,
    hookTimeout: 200_000,
    expect: { poll: { timeout: 60_000 } },
  },
})
