/**
 * Which folder may import which. Imports go one way, and types count as imports.
 * A contract (`contract.ts`, `*-contract.ts`) says what a folder asks of others,
 * so every folder may read it. Tests may import what they need.
 */

/** What each folder of src may import, beside itself, std and contracts. */
const mayImport = {
  std: [],
  models: [],
  connections: [],
  lock: ['connections'],
  cache: ['connections', 'deprecated/cache'],
  queue: ['connections', 'deprecated/queue'],
  log: ['connections'],
  databases: ['connections'],
  transaction: ['connections', 'models', 'deprecated/transaction'],
  app: ['queue', 'deprecated/app'],
  home: ['connections', 'databases', 'transaction'],
  owner: ['app', 'cache', 'models', 'queue'],
  observe: ['deprecated/observe'],
  link: ['app'],
  nodes: ['app', 'home', 'link', 'owner'],
  client: [],
  admin: [],
  edge: ['admin', 'app', 'link', 'node', 'observe', 'deprecated/edge'],
  balance: ['admin', 'connections'],
  node: ['app', 'home', 'link', 'nodes', 'observe', 'owner', 'cli/queues', 'deprecated/node'],
  entries: ['connections', 'lock', 'cache', 'queue', 'log', 'databases', 'transaction', 'testing', 'observe', 'deprecated/testing'],
  // The old names of each folder. No part reaches another through them.
  'deprecated/app': ['app', 'cache'],
  'deprecated/cache': ['cache', 'models'],
  'deprecated/cli': ['app', 'deprecated/app', 'deprecated/edge'],
  'deprecated/edge': [],
  'deprecated/node': ['app', 'owner', 'queue', 'deprecated/app'],
  'deprecated/observe': [],
  'deprecated/queue': ['queue'],
  'deprecated/testing': ['lock', 'queue', 'transaction', 'testing'],
  'deprecated/transaction': ['transaction', 'models'],
}

/** The npm package of each engine. Only folders and files that are named after the engine import it. */
const clients = {
  sqlite: '@photostructure/sqlite',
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
/** What only tests import: suites of contracts, and processes that tests start. */
const forTests = [test, String.raw`(?:conformance|harness|home/model)\.ts$`, '/processes/']

module.exports = {
  forbidden: [
    ...Object.entries(mayImport).map(([folder, others]) => ({
      name: `${folder}-imports-what-it-may`,
      comment: `src/${folder} may import ${['std', 'contracts', ...others].join(', ')}.`,
      severity: 'error',
      from: { path: `^src/${folder}/`, pathNot: forTests },
      to: { path: '^src/', pathNot: [`^src/(?:${['std', folder, ...others].join('|')})/`, contract] },
    })),
    {
      name: 'policy-loads-no-engine',
      comment: 'The policy of a folder knows its contract, not the engines: an app loads only the clients that it uses.',
      severity: 'error',
      from: { path: '^src/(?:deprecated/)?(lock|cache|queue|transaction)/', pathNot: [...forTests, `/(?:${engines}|logs)/`] },
      to: { path: `^src/$1/(?:orchestrator/logs|${engines})/` },
    },
    {
      name: 'engines-stand-alone',
      comment:
        'An engine imports the contract that it serves, never the policy or another engine. What the SQL engines share is in databases/sql.',
      severity: 'error',
      from: { path: `^src/(lock|cache|queue|log|databases)/(${engines})/`, pathNot: forTests },
      to: {
        path: '^src/(?:lock|cache|queue|log|databases)/',
        pathNot: [
          '^src/$1/$2/',
          '^src/cache/l2/record.ts',
          '^src/databases/sql/',
          '^src/queue/(?:partition|purge|ranges|job|repeated-id).ts',
          contract,
        ],
      },
    },
    ...Object.entries(clients).map(([engine, client]) => ({
      name: `${engine}-has-its-client`,
      comment: `${client} is imported where ${engine} is in the path. (The command line may read databases with SQL of its own, and home is a SQLite file.)`,
      severity: 'error',
      from: { path: '^src/', pathNot: [...forTests, `[/-]${engine}[/.-]`, '^src/cli/'] },
      to: { path: `node_modules/(?:@types/)?${client}/` },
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
      from: {},
      to: { path: test },
    },
    {
      name: 'published-code-imports-published-code',
      comment: 'What is in src must run where only the package and its dependencies are installed.',
      severity: 'error',
      from: { path: '^src/', pathNot: forTests },
      to: { path: '^(?:bench|docs|examples|scripts|test)/' },
    },
    {
      name: 'published-code-has-its-packages',
      comment: 'A package that src imports is a dependency or a peer, not a tool of development.',
      severity: 'error',
      from: { path: '^src/', pathNot: forTests },
      to: { dependencyTypes: ['npm-dev', 'npm-no-pkg', 'npm-unknown'], dependencyTypesNot: ['npm-peer', 'npm-optional', 'type-only'] },
    },
    {
      name: 'dist-is-not-source',
      comment:
        'One copy of the package in a process: tests and sources import src, by path or as headrace. A .mjs file of the tests is a process of its own, which runs the build, and so are the simulation, what Jest runs, and the programs of releases.',
      severity: 'error',
      from: {
        path: '^(?:src|test)/',
        pathNot: '^(?:test|src/.*/processes)/.*[.]mjs$|^test/(?:simulation|compatibility)/|^test/docs/under-jest[.]ts$',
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
      to: { path: '^src/', pathNot: '^src/testing/' },
    },
    {
      name: 'imports-resolve',
      comment: 'An import that leads nowhere fails at run time. examples/beside has packages of its own, which its test installs.',
      severity: 'error',
      from: { pathNot: ['^examples/beside/', '^test/docs/orm-transactions'] },
      to: { couldNotResolve: true },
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
