/** In earlier versions, `node:sqlite` can omit a column that another program has just added. */
export const nodeVersionMin = '26.10'

export function isSupportedNode(version: string): boolean {
  return version.localeCompare(nodeVersionMin, 'en', { numeric: true }) >= 0
}
