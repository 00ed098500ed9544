/**
 * The configuration of nginx: a file with the upstream, which is written anew
 * when the nodes change, and, where the program is started here, all that stands
 * around it.
 */
import { formatAddress } from '../../std/net/address.ts'
import { type Endpoint, headerBufferBytes, type BalancerSettings, type Target } from '../contract.ts'

/** The file that is included where nginx has `http { … }`. */
export function upstream({ name, algorithm }: BalancerSettings, targets: readonly Target[]): string {
  const header = algorithm.startsWith('hash:') ? algorithm.slice('hash:'.length) : null
  // Requests without the header would all go to one node.
  const key =
    header === null
      ? ''
      : `map $http_${header.toLowerCase().replaceAll('-', '_')} $${name}_key {\n  default $http_${header.toLowerCase().replaceAll('-', '_')};\n  "" $request_id;\n}\n\n`
  const method = header === null ? (algorithm === 'least-connections' ? '  least_conn;\n' : '') : `  hash $${name}_key consistent;\n`
  const servers = targets.map((target) => `  server ${formatAddress(target)} weight=${target.weight} max_fails=1 fail_timeout=1s;\n`)
  return `# Written by headrace balance: it writes this file anew when the nodes change.
${key}upstream ${name} {
  zone ${name} 256k;
${method}${servers.join('') || '  server 127.0.0.1:1 down;\n'}  keepalive 64;
}
`
}

/** Stands beside the include while nginx is about to load it. */
export const reloadMarkerPath = (include: string): string => `${include}.loading`

/**
 * A command has one effect whatever happens, since its id is known to all nodes
 * of a home. So a request that a node did not answer may go to another one, also
 * when it was sent already.
 *
 * When nginx loads a configuration it closes connections that rest, and a client
 * may be sending on one of them. So for a moment before, each answer says that
 * its connection ends, and clients open new ones. Without an include nothing is
 * loaded anew by itself.
 */
export function server(settings: BalancerSettings, endpoint: Endpoint, include: string | null): string {
  const { name } = settings
  const reloadCheck =
    include === null
      ? ''
      : `    # Connections end before nginx closes them, when it is about to load this anew.
    open_file_cache off;
    if (-f ${reloadMarkerPath(include)}) { return 418; }
`
  const closingLocation = `  error_page 418 = @last;
  location @last {
    keepalive_timeout 0;
    proxy_pass http://${name};
  }
`
  return `server {
  listen ${formatAddress(endpoint)};
  client_max_body_size 0;
  # Header fields as large as the nodes take, and with any name.
  large_client_header_buffers 2 ${headerBufferBytes(settings) / 1024}k;
  ignore_invalid_headers off;
  proxy_buffer_size 16k;
  proxy_buffers 4 16k;
  # These must fit the ones above, whatever the section around says.
  proxy_busy_buffers_size 32k;
  proxy_temp_file_write_size 32k;
  proxy_max_temp_file_size 0;
  proxy_http_version 1.1;
  proxy_set_header Connection "";
  proxy_set_header Host $http_host;
  # Who is calling, for the nodes.
  proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
  proxy_buffering off;
  proxy_connect_timeout 1s;
  proxy_read_timeout 75s;
  # A request without an answer goes to another node. An id is applied once, whichever node it comes to.
  proxy_next_upstream error timeout non_idempotent;
  location / {
${reloadCheck}    proxy_pass http://${name};
  }
${include === null ? '' : closingLocation}}
`
}

/** A whole file; what nginx writes stays in `folder`. */
export function configuration(settings: BalancerSettings, endpoint: Endpoint, include: string, folder: string): string {
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((kind) => `  ${kind}_temp_path ${folder}/${kind};\n`)
  return `daemon off;
worker_processes auto;
worker_shutdown_timeout 130s;
pid ${folder}/nginx.pid;
error_log stderr warn;
events {
  worker_connections 8192;
}
http {
  access_log off;
${temporary.join('')}  include ${include};
${server(settings, endpoint, include).replace(/^(?=.)/gm, '  ')}}
`
}
