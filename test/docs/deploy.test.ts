/** Checks that the deployment files for Docker, Kubernetes, AWS and Envoy match the ports, health routes and timeouts of a node. */
import { readFileSync } from 'node:fs'
import path from 'node:path'
import { describe, expect, test } from 'vitest'
import { parse, parseAllDocuments } from 'yaml'
import { limitTable } from '../../src/app/options.ts'
import { edgeTable, serverTable } from '../../src/app/http-limits.ts'
import { root } from '../structure/tree.ts'

const read = (name: string): string => readFileSync(path.join(root, 'examples/deploy', name), 'utf8')
const dockerfile = read('Dockerfile')
const drainDelayMs = Number(/HEADRACE_DRAIN_DELAY_MS=(\d+)/.exec(dockerfile)?.[1])
const port = serverTable.port.default

test('the Dockerfile exposes the default port of a node', () => {
  expect(dockerfile).toContain(`\nEXPOSE ${port}\n`)
})

describe('kubernetes.yaml', () => {
  interface Manifest {
    readonly kind: string
    readonly spec: { readonly selector: object; readonly template: { readonly metadata: { readonly labels: object }; readonly spec: Pod } }
  }
  interface Pod {
    readonly terminationGracePeriodSeconds: number
    readonly containers: readonly {
      readonly ports: readonly { readonly containerPort: number }[]
      readonly readinessProbe: { readonly httpGet: { readonly path: string } }
      readonly livenessProbe: { readonly httpGet: { readonly path: string } }
    }[]
  }
  const manifests = parseAllDocuments(read('kubernetes.yaml')).map((document) => {
    if (document.errors.length > 0) throw document.errors[0]
    return document.toJS() as Manifest
  })
  const [deployment, service, budget] = manifests as [Manifest, Manifest, Manifest]
  const pod = deployment.spec.template.spec

  test("selects the nodes' pods, and probes their readiness and liveness routes", () => {
    const { labels } = deployment.spec.template.metadata
    expect(manifests.map(({ kind }) => kind)).toEqual(['Deployment', 'Service', 'PodDisruptionBudget'])
    expect(service.spec.selector).toEqual(labels)
    expect([deployment.spec.selector, budget.spec.selector]).toEqual([{ matchLabels: labels }, { matchLabels: labels }])
    expect(pod.containers).toMatchObject([
      {
        ports: [{ containerPort: port }, { name: 'operations', containerPort: 9090 }],
        env: expect.arrayContaining([{ name: 'HEADRACE_OPERATIONS_PORT', value: '9090' }]),
        readinessProbe: { httpGet: { path: '/readyz', port: 'operations' } },
        livenessProbe: { httpGet: { path: '/livez', port: 'operations' } },
      },
    ])
  })

  test("allows enough time for a node's graceful shutdown", () => {
    expect(pod.terminationGracePeriodSeconds * 1000).toBeGreaterThan(drainDelayMs + 2 * limitTable.stopTimeoutMs.default)
  })
})

describe('aws.yaml', () => {
  interface Resource {
    readonly Type: string
    readonly Properties: Readonly<Record<string, unknown>>
  }
  const resources = Object.values((parse(read('aws.yaml')) as { Resources: Record<string, Resource> }).Resources)
  const attributes = Object.fromEntries(
    resources.flatMap(({ Properties }) =>
      ((Properties['LoadBalancerAttributes'] ?? []) as { Key: string; Value: string }[]).map(({ Key, Value }) => [Key, Number(Value)]),
    ),
  )

  test('uses /readyz as the health check of each target group', () => {
    const groups = resources.filter(({ Type }) => Type.endsWith('::TargetGroup'))
    expect(groups).toHaveLength(2)
    for (const { Properties } of groups) expect(Properties).toMatchObject({ Port: port, HealthCheckPath: '/readyz' })
  })

  test('has an idle timeout above the longest wait of a request, and below the idle timeout of a node', () => {
    const idleMs = (attributes['idle_timeout.timeout_seconds'] ?? 0) * 1000
    expect(idleMs).toBeGreaterThan(edgeTable.waitMsMax.default)
    expect(idleMs).toBeLessThan(serverTable.idleTimeoutMs.default)
  })
})

test('envoy.yaml routes to the default port of the nodes, and uses /readyz as the health check', () => {
  const text = read('envoy.yaml')
  expect(parse(text)).toHaveProperty('static_resources.clusters.0.health_checks.0.http_health_check.path', '/readyz')
  expect(text).toContain(`port_value: ${port} `)
})
