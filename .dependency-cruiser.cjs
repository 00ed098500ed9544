/**
 * Defines which folder may import which other folders. Product code imports only from lower layers, and type imports
 * count as imports. Tests may import anything.
 */

/**
 * The folders of src, from the lowest layer to the highest. Each entry lists the folders that the folder may import in
 * addition to `std`. A folder may also import the types of any lower folder's contracts (`contract.ts`, `*-contract.ts`).
 * `entries` is above all of them.
 */
const mayImport = {
  std: [],
  connections: [],
  databases: ['connections'],

  'components/lock': ['connections'],
  'components/cache': ['connections'],
  'components/log': ['connections'],
  'components/balance': ['connections'],
  'components/queue': ['connections', 'databases', 'components/lock', 'components/log'],
  'components/transaction': ['connections', 'databases'],
  'components/engines': ['components/queue', 'components/log'],

  home: ['connections', 'databases', 'components/queue', 'components/transaction'],
  app: ['databases', 'components/cache', 'components/log', 'components/queue'],
  link: ['app'],
  watch: ['app', 'link'],
  owner: ['databases', 'components/cache', 'components/queue', 'components/log', 'app', 'home', 'link', 'watch'],
  operate: ['connections', 'databases', 'components/queue', 'app', 'home', 'link', 'owner'],
  cluster: ['components/log', 'app', 'home', 'link', 'watch', 'owner', 'operate'],
  partitions: ['app', 'home', 'link', 'watch', 'owner', 'operate', 'cluster'],
  process: [
    'components/cache',
    'components/queue',
    'components/engines',
    'app',
    'home',
    'link',
    'watch',
    'owner',
    'operate',
    'cluster',
    'partitions',
  ],
  edge: ['app', 'link', 'watch', 'operate', 'process'],

  client: [],
  'tools/console': ['client'],
  'tools/dev-servers': ['connections', 'components/log'],
  'tools/testing': [
    'connections',
    'databases',
    'components/lock',
    'components/queue',
    'components/transaction',
    'app',
    'home',
    'owner',
    'process',
    'tools/dev-servers',
  ],
}

mayImport['tools/cli'] = Object.keys(mayImport).slice(1)

const folders = Object.keys(mayImport)
for (const [level, folder] of folders.entries()) {
  const above = mayImport[folder].find((other) => !folders.slice(0, level).includes(other))
  if (above !== undefined) throw new Error(`src/${folder} may not import src/${above}, which is not below it.`)
}

/** The client of each engine. Only folders and files that are named after an engine may import its client. */
const clients = {
  sqlite: 'node:sqlite',
  postgres: 'pg',
  mysql: 'mysql2',
  redis: 'ioredis',
  rabbitmq: 'amqplib',
  memcached: 'memcache-client',
  kafka: '@platformatic/kafka',
  rocketmq: 'rocketmq-client-nodejs',
}

const engines = ['memory', 'etcd', ...Object.keys(clients)].join('|')
const contract = String.raw`^src/.*(?:^|[/-])contract\.ts$`
const test = String.raw`\.(test|test-d)\.ts$`
/** Returns a pattern that matches the given folders of src. */
const inFolders = (...names) => `^src/(?:${names.join('|')})/`

/** Matches the imports of the benchmarks' competitors, which are installed only on demand. */
const competitors = `^(?:${Object.keys(require('./bench/package.json').devDependencies).join('|')})(?:/|$)`

module.exports = {
  forbidden: [
    ...Object.entries(mayImport).flatMap(([folder, others], level) => {
      const rule = {
        comment: `src/${folder} may import ${['std', ...others].join(', ')}, and the types of lower contracts.`,
        severity: 'error',
        from: { path: inFolders(folder), pathNot: test },
      }
      const allowed = inFolders('std', folder, ...others)
      const lowerContract = `(?=${contract})${inFolders(...folders.slice(0, level + 1))}`
      return [
        { ...rule, name: `${folder}-imports-downwards`, to: { path: '^src/', pathNot: [allowed, lowerContract] } },
        {
          ...rule,
          name: `${folder}-imports-contracts-as-types`,
          to: { path: contract, pathNot: allowed, dependencyTypesNot: ['type-only'] },
        },
      ]
    }),
    {
      name: 'policy-loads-no-engine',
      comment: 'The policy of a folder knows its contract, not the engines: an app loads only the clients that it uses.',
      severity: 'error',
      from: { path: '^src/components/(lock|cache|queue|transaction)/', pathNot: [test, `/(?:${engines}|logs)/`] },
      to: { path: `^src/components/$1/(?:orchestrator/logs|${engines})/` },
    },
    {
      name: 'engines-stand-alone',
      comment:
        'An engine imports the contract that it serves, never the policy or another engine. What the SQL engines share is in databases/sql.',
      severity: 'error',
      from: { path: `^src/(components/(?:lock|cache|queue|log)|databases)/(${engines})/`, pathNot: test },
      to: {
        path: '^src/(?:components/(?:lock|cache|queue|log)|databases)/',
        pathNot: [
          '^src/$1/$2/',
          '^src/components/cache/l2/record.ts',
          '^src/databases/sql/',
          '^src/components/queue/(?:partition|purge|ack-ranges|reused-message-ids|legacy-duplicate-ids).ts',
          contract,
        ],
      },
    },
    ...Object.entries(clients).map(([engine, client]) => ({
      name: `${engine}-has-its-client`,
      comment: `${client} is imported where ${engine} is in the path. (The command line may read databases with SQL of its own, and home is a SQLite file.)`,
      severity: 'error',
      from: { path: '^src/', pathNot: [test, `[/-]${engine}[/.-]`, '^src/tools/cli/'] },
      to: { path: client.startsWith('node:') ? client : `node_modules/(?:@types/)?${client}/` },
    })),
    {
      name: 'no-circles',
      comment: 'Files that import each other in a circle cannot be read one at a time.',
      severity: 'error',
      from: {},
      to: { circular: true },
    },
    {
      name: 'tests-are-not-imported',
      comment: 'What two tests share goes into a file that is no test.',
      severity: 'error',
      // These files only run a test file again with Drizzle 1.0. See test/support/drizzle-1.ts.
      from: { pathNot: '^src/app/orm/drizzle-1(?:-tables)?\\.ci\\.test\\.ts$' },
      to: { path: test },
    },
    {
      name: 'published-code-imports-published-code',
      comment: 'What is in src must run where only the package and its dependencies are installed.',
      severity: 'error',
      from: { path: '^src/', pathNot: test },
      to: { path: '^(?:bench|docs|examples|scripts|test)/' },
    },
    {
      name: 'published-code-has-its-packages',
      comment:
        'A package that src imports is a dependency or a peer, not a tool of development. The console is built with its libraries inside.',
      severity: 'error',
      from: { path: '^src/', pathNot: [test, '^src/tools/console/'] },
      to: { dependencyTypes: ['npm-dev', 'npm-no-pkg', 'npm-unknown'], dependencyTypesNot: ['npm-peer', 'npm-optional', 'type-only'] },
    },
    {
      name: 'dist-is-not-source',
      comment:
        'One copy of the package in a process: tests and sources import src, by path or as headrace. A .mjs file of the tests is a process of its own, which runs the build, and so are the simulation, what Jest runs, the prelude of the examples in doc comments, the programs of releases, and the files that an app file shares with tests.',
      severity: 'error',
      from: {
        path: '^(?:src|test)/',
        pathNot:
          '^test/.*[.]mjs$|^test/(?:simulation|compatibility)/|^test/(?:docs/under-jest|docs/doc-examples-prelude|resize/ledger|watch/scores|watch/guarded)[.]ts$',
      },
      to: { path: '^dist/' },
    },
    {
      name: 'examples-import-the-package',
      comment: 'Examples are written as users write: they import headrace and its subpaths.',
      severity: 'error',
      from: { path: '^examples/', pathNot: test },
      to: { path: '^src/' },
    },
    {
      name: 'benches-measure-the-package',
      comment:
        'Benches import headrace and its subpaths, so that figures are of what users run. The servers that they start, the streams that they draw and what fills a home may come from src.',
      severity: 'error',
      from: { path: '^bench/', pathNot: `${test}|^bench/day/fill\\.ts$` },
      to: { path: '^src/', pathNot: '^src/tools/(?:testing|dev-servers)/' },
    },
    {
      name: 'imports-resolve',
      comment: 'An import that leads nowhere fails at run time. examples/beside has packages of its own, which its test installs.',
      severity: 'error',
      from: { pathNot: ['^examples/beside/', '^test/docs/orm-transactions'] },
      to: { couldNotResolve: true, pathNot: competitors },
    },
    {
      name: 'competitors-are-for-benches',
      comment: 'The packages in bench/package.json may be missing. Only the files in bench/tsconfig.json import them, and no test does.',
      severity: 'error',
      from: { pathNot: String.raw`^bench/(?:cache|lock|queue)(?!.*\.test\.ts$)` },
      to: { path: [competitors, '^bench/node_modules/'] },
    },
  ],
  options: {
    doNotFollow: { path: ['node_modules', '^dist/'] },
    tsPreCompilationDeps: true,
    tsConfig: { fileName: 'tsconfig.json' },
    moduleSystems: ['es6'],
    enhancedResolveOptions: {
      exportsFields: ['exports'],
      conditionNames: ['types', 'import', 'node', 'default'],
      mainFields: ['module', 'main', 'types'],
    },
  },
}
