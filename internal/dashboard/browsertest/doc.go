// Package browsertest tests the dashboard in headless Chromium against real node processes. It is
// a separate module so that programs that use miwnode do not depend on the browser driver.
package browsertest
