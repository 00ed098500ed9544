/**
 * The files that a run of all long tests leaves out, so that CI ends in time; others each time.
 * What is not named here always runs: crashes, the simulation, several nodes, stored data, the README's first app.
 */
import { readdirSync } from 'node:fs'
import { sampled } from './sample.ts'

const longIn = (...folders: string[]): string[] =>
  folders.flatMap((folder) =>
    readdirSync(new URL(`../../${folder}`, import.meta.url))
      .filter((name) => name.endsWith('.long.test.ts'))
      .map((name) => `${folder}/${name}`),
  )

export function filesLeftOut(): string[] {
  const groups = [
    // Each installs a project for minutes.
    { oneOf: 5, files: ['beside', 'from-git', 'nestjs', 'new-project', 'dockerfile'].map((name) => `test/docs/${name}.long.test.ts`) },
    { oneOf: 6, files: longIn('test/cli', 'test/demo', 'test/node', 'test/balance', 'src/queue/processes', 'src/queue/rabbitmq') },
    // Each waits for troubles to begin and to end.
    {
      oneOf: 2,
      files: [
        'test/alerts/troubles.long.test.ts',
        'src/nodes/losses.long.test.ts',
        'src/nodes/readiness.long.test.ts',
        'src/owner/troubles.long.test.ts',
      ],
    },
    // Each starts brokers or members again and again.
    { oneOf: 2, files: ['src/log/rocketmq/faults.long.test.ts', 'src/lock/etcd/cluster.long.test.ts'] },
    // Many variants of what short tests show once.
    {
      oneOf: 2,
      files: [
        ...longIn('test/path', 'test/http/ways', 'src/connections'),
        'src/databases/postgres/keys.long.test.ts',
        'src/databases/mysql/keys.long.test.ts',
      ],
    },
  ]
  const notTaken = groups.flatMap(({ oneOf, files }) => {
    const taken = sampled(files.toSorted(), Math.ceil(files.length / oneOf), '.long.test.ts')
    return files.filter((file) => !taken.includes(file))
  })
  // They need a newer Node.js, which `npm run test:kafka` brings.
  return [...notTaken, ...longIn('test/kafka')]
}
