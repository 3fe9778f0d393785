package sockerr

import (
	"syscall"

	"golang.org/x/sys/windows"
)

func init() {
	native = map[error][]error{
		syscall.EADDRINUSE:    {windows.WSAEADDRINUSE},
		syscall.EADDRNOTAVAIL: {windows.WSAEADDRNOTAVAIL},
		syscall.EAFNOSUPPORT:  {windows.WSAEAFNOSUPPORT},
		syscall.ECONNREFUSED:  {windows.WSAECONNREFUSED, windows.ERROR_CONNECTION_REFUSED},
		syscall.ECONNRESET:    {windows.WSAECONNRESET, windows.ERROR_NETNAME_DELETED},
		syscall.EHOSTDOWN:     {windows.WSAEHOSTDOWN},
		syscall.EHOSTUNREACH:  {windows.WSAEHOSTUNREACH},
		syscall.EOPNOTSUPP:    {windows.WSAEOPNOTSUPP},
		syscall.EPIPE:         {windows.WSAECONNABORTED, windows.WSAESHUTDOWN},
		syscall.ETIMEDOUT:     {windows.WSAETIMEDOUT},
	}
}
