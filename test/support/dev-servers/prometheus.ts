/** Runs Prometheus, to test Prometheus rules against real nodes. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { programPath } from '../../../src/tools/dev-servers/binaries.ts'
import { type Server, startServer } from '../../../src/tools/dev-servers/server-process.ts'

export interface PrometheusServerOptions {
  /** The contents of a Prometheus rule file. */
  readonly rules: string
  /** The addresses that Prometheus scrapes, as `host:port`. They all belong to one job. */
  readonly targets: readonly string[]
  readonly scrapeMs: number
  readonly scrapeTimeoutMs: number
}

export function startPrometheus({ rules, targets, scrapeMs, scrapeTimeoutMs }: PrometheusServerOptions): Promise<Server> {
  return startServer({
    name: 'prometheus',
    stopSignal: 'SIGTERM',
    readyLine: /Server is ready to receive web requests/,
    command(directory, port) {
      const settings = {
        global: { scrape_interval: `${scrapeMs}ms`, scrape_timeout: `${scrapeTimeoutMs}ms` },
        rule_files: ['rules.yml'],
        scrape_configs: [{ job_name: 'headrace', static_configs: [{ targets }] }],
      }
      writeFileSync(join(directory, 'rules.yml'), rules)
      // JSON is valid YAML, so no YAML library is needed.
      writeFileSync(join(directory, 'prometheus.yml'), JSON.stringify(settings))
      const args = ['--config.file=prometheus.yml', '--storage.tsdb.path=data', `--web.listen-address=127.0.0.1:${port}`]
      return { program: programPath('prometheus'), args }
    },
    url: (port) => `http://127.0.0.1:${port}`,
  })
}
