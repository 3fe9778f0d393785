// Package balancetest compares balancing by load with balancing by count, on generated services. It has only
// tests. In package balance, their imports would enter the go.sum of every module that imports coord.
package balancetest
